# Writers that are restarted, refused, squashed or overtaken harm no other's files.
. "$here/../backup/scenarios/stored_scripts.sh"
directories restarted crowded shared private sparse paused squashed
export night=1
on=h
# Starts the observer $1, with further flags for its token.
observe() {
    [ -e $1.token ] || keepfs token --role mount "${@:2}" --at o.data >$1.token
    keepfs mount --name $1 --state $1.data "$(<$1.token)" "$work/$1" >>$1.log 2>&1 &
    pid[$1]=$!
    soon test -e $1/backup/node
}

: a restart after the first change of a mount leaves no lock behind
mkdir h/backup/node/restarted/backup/night
restart
soon queued /backup/node/restarted 0
on=o by_itself restarted 'echo 1 >db; echo >../commit'

: a host that may not write keeps nobody out
mkdir -p $nodes/own/backup
on=o by_itself own 'echo 1 >db; echo >../commit'
python3 -c 'import time
try: open("h/backup/node/own/backup/new", "w")
except OSError as error: print(error.strerror, flush=True)
time.sleep(600)' >said &
soon holds said 'Permission denied'
soon queued /backup/node/own 0
on=o by_itself own 'echo 2 >db; echo >../commit'
kill $!

: other hosts see the size of a file that has no room for further attributes
cp half full
for name in 1 2 3 4; do setfattr -n user.$name -v $(printf %04080d) full; done
by_itself crowded "cp -a $work/full .; echo >../commit"
tar -C $nodes/crowded/backup -c full | tar -xO | cmp - half

: a file that another job writes during a run is not emptied with that run
script="echo 1 >shop; touch $work/begun; $until_go"
begin shared "$script"
soon test -e begun
setsid -w sh -c 'echo 1 >h/backup/node/shared/backup/crm'
touch go
wait $job
store shared "$script" 2>/dev/null
equal "$(restored shared)" 'crm:1 shop:1'

: a file gets no stand-in from another user
chmod 777 h/backup/node/private/backup
by_itself private 'mkdir -m 700 d; echo secret >d/file; echo >../commit'
never as 1001 sh -c "cd h/backup/node/private/backup; mv d old; mkdir d; cat $work/half missing >d/file" 2>/dev/null
stored private
adding private 'echo 1 >other' 2>/dev/null
restore private
cmp half back/d/file

: the removal of a huge file ends the snapshot that reads it
truncate -s 1T h/backup/node/sparse/backup/huge
# The second lock is that of the snapshot.
soon queued /backup/node/sparse 2
rm h/backup/node/sparse/backup/huge
timeout 60 sh -c 'cd h/backup/node/sparse; echo 1 >backup/db; echo >commit'
equal "$(restored sparse)" db:1

: a host that was paused does not put its copy over a later one
by_itself paused 'echo 1 >db; echo >../commit'
# This program holds the snapshot back until its host is paused.
sh -c "cd h/backup/node/paused/backup; exec 3>open; echo 2 >db; touch $work/written; exec sleep 600" &
writer=$!
soon test -e written
kill -STOP ${pid[h]}
soon queued /backup/node/paused 0
sh -c "cd $nodes/paused; echo three >backup/db && echo >commit"
kill -CONT ${pid[h]}
kill $writer
soon sh -c 'cd h/backup/node/paused; echo 1 >backup/open && echo >commit'
equal "$(cat {h,o}/backup/node/paused/backup/db | xargs) $(restored paused)" 'three three db:three open:1'
never grep -w db restore.out

: a squashed observer stores a failure and the next dump, and appends after a restart
keepfs role $nodes/squashed --trust g >/dev/null
chmod 777 $nodes/squashed/backup
observe g --root-squash
as_user() { as 1001 setsid -w bash -c "cd g/backup/node/squashed/backup; $1"; }
as_user 'echo 1 | tee db >log'
stored squashed
never as_user 'broken >db'
stored squashed
as_user 'echo 2 >db'
soon has_states squashed 'complete suspect complete'
stored squashed
kill ${pid[g]}
wait ${pid[g]}
observe g
soon as_user 'echo 2 >>log'
stored squashed
equal "$(restored squashed)" 'db:2 log:1 log:2'
