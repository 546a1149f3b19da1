# Locks, places in queues, ephemeral entries and jobs carry on over a restart.
mkdir h/web h/lock/{db,pid,shared} h/backup/node/n
keepfs role h/web ephemeral --bind process >/dev/null
touch h/{held,queue,granted,broken,killed}
(exec 4>>h/broken; flock 4; : >is-locked; eval "$until_go"; echo unprotected >&4) 2>broken.err &
broken=$!
soon test -e is-locked
exec 3>>h/held
flock 3
fencing_token() { python3 -c 'import os; print(os.getxattr("o/held", "user.keepfs.token"))'; }
token_before=$(fencing_token)

sh -c 'echo up >h/web/stays; exec sleep 300' 3>&- & stays=$!
sh -c 'echo up >h/web/ends; echo $$ >h/lock/pid/me; exec sleep 300' 3>&- & ends=$!
waiting=()
for job in 'lock h/job' 'once --at h --per day nightly' 'elect --at h chief'; do
    keepfs $job -- sh -c "touch ${job%% *}.runs; $until_go" 3>&- & waiting+=($!)
done
soon ls {lock,once,elect}.runs o/web/{stays,ends}
soon test -s o/lock/pid/me

# In each queue, this host waits between two requests of the other.
for place in 1:o 2:h 3:o; do
    number=${place%:*} host=${place#*:}
    flock $host/queue sh -c "$until_go; echo $number >>flock.order" 3>&- & waiting+=($!)
    sh -ec "echo \$\$ >$host/lock/db/$number; $until_go; echo $number >>ticket.order" 3>&- &
    waiting+=($!)
    soon queued /queue $number
    soon queued /lock/db $number
done
exec 5<o/granted 6<o/killed
flock 5; flock 6
flock h/granted touch granted 3>&- & waiting+=($!)
flock h/killed true 3>&- & killed=$!
exec 7>o/lock/shared/name
exec 8<h/lock/shared/name
flock 8 3>&- & impatient=$!
soon queued /lock/shared 2
# This handle is not carried over.
sh -c "exec 9>>h/backup/node/n/run; flock 9; touch locked; $until_go" 3>&- &
soon test -e locked
soon queued /granted 2
soon queued /killed 2

stop
never flock -n o/held true
kill -9 $ends $killed $impatient
flock -u 5; flock -u 6
keepfs unlock --break "$work/o/broken" >/dev/null
start
soon test -e granted
restart

equal "$(fencing_token)" "$token_before"
echo protected >&3
soon queued /killed 0
soon queued /lock/pid 0
soon queued /lock/shared 1
soon test ! -e o/web/ends
test -e o/web/stays

touch go
never wait $broken
grep -q 'Input/output error' broken.err
for process in "${waiting[@]}"; do wait $process; done
equal "$(cat flock.order ticket.order | xargs)" "1 2 3 1 2 3"
exec 3>&-
soon flock -n o/held true
soon flock -n o/backup/node/n/run true
kill $stays
soon test ! -e o/web/stays
