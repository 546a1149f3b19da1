# After a crash, locks and waiters stay, and paths, readers and watches work again. Writers fail.

# A change in progress fails, and is not repeated. A read in progress carries on.
echo text >o/unread
exec 3<h/unread
mkfifo now && exec 7<>now
(exec 4>>h/once; : >opened; read -r -n 1 -u 7; : >writes; echo line >&4) 2>write.log & writer=$!
(read -r -n 1 -u 7; : >reads; read -r -u 3 line; echo "$line" >read.out) & reader=$!
soon test -e opened
cut_off
printf go >&7
soon ls writes reads
for process in $writer $reader; do soon in_state SD $process; done
df h >/dev/null # The daemon reads requests in order.
crash
signal_others CONT
start
never wait $writer
grep -q 'connection abort' write.log
wait $reader
holds read.out text

mkdir h/app volume
for name in conf gone; do echo v1 >h/app/$name; done
mount --bind h/app volume
cat volume/{conf,gone} >/dev/null && never test -e volume/new
exec 3<h/app/conf 4>>h/log 5>o/busy
flock 5
flock h/busy true 2>/dev/null & waiter=$!
mkdir h/lock/{named,flocked} h/registry && keepfs role h/registry ephemeral --bind process
keepfs lock h/job -- sh -c "touch began; $until_go" 3>&- 4>&- 5>&- & job=$!
flock h/plain flock h/lock/flocked/me sh -c \
    "echo \$\$ >h/lock/named/me; echo >h/registry/me; touch held; $until_go" 4>&- 5>&- & holder=$!
flock -F h/short sh -c 'echo >h/registry/short; touch short; exec sleep 300' 4>&- 5>&- & short=$!
soon ls began held short
inotifywait -m -e close_write --format %f h/app >events.log 2>&1 &
soon grep established events.log
soon queued /busy 2

# In each queue, this host waits between two requests of the other.
mkdir h/lock/{opens,flocks}
waiting=()
for place in 1:o 2:h 3:o; do
    number=${place%:*} host=${place#*:}
    sh -ec "exec 9>>$host/file; flock 9; $until_go; echo $number >>file.order" & waiting+=($!)
    flock $host/lock/flocks/me sh -c "$until_go; echo $number >>flocks.order" & waiting+=($!)
    sh -ec "echo \$\$ >$host/lock/opens/me; $until_go; echo $number >>opens.order" & waiting+=($!)
    for lock in /file /lock/flocks /lock/opens; do soon queued $lock $number; done
done
exec 6>o/granted && flock 6
flock h/granted touch granted & waiting+=($!)
soon recorded 4 5

crash
flock -u 6
kill $short $waiter
echo v2 >o/app/conf; echo v2 >o/app/new; rm o/app/gone
cat h/app/conf >paused.out &
start
soon holds paused.out v2
grep -q 'as after a crash' h.log

soon test -e granted
soon queued /busy 1
soon queued /short 0
soon not test -e o/registry/short
for lock in /job /plain /lock/named /lock/flocked; do queued $lock 1; done
test -e o/registry/me
touch go
wait $job
for process in $holder "${waiting[@]}"; do wait $process; done
equal "$(cat *.order | xargs)" "1 2 3 1 2 3 1 2 3"
for lock in /job /plain /lock/named /lock/flocked; do soon queued $lock 0; done
soon not test -e o/registry/me

equal "$(cat <&3) $(cat volume/conf) $(cat volume/new) $(ls volume | xargs)" "v2 v2 v2 conf new"
never test -e volume/gone
fails_with 'Input/output error' eval 'echo lost >&4'
fails_with 'Input/output error' flock -n 4
soon grep conf events.log
echo v3 >o/app/later
soon grep later events.log

# A state in an unknown format counts as a crash.
exec 3<h/app/conf 4>>h/log
stop
notes=$(find "/proc/$(keeper)/fd" -lname '*keepfs-notes*')
printf '\143' | dd of="$notes" bs=1 seek=64 conv=notrunc status=none
start
grep -q 'has format 99.*as after a crash' h.log
equal "$(cat <&3)" v2
fails_with 'Input/output error' eval 'echo lost >&4'
