# With --pause, a job outlasts its lease, but not its session.
job='trap ": >terminated" TERM; echo $$ >$0.pid; while :; do sleep 0.1; done'
keepfs lock --pause h/job -- sh -c "$job" lock 2>said & lock=$!
keepfs lock --pause --grace 1 h/impatient -- sh -c "$job" impatient & impatient=$!
keepfs once report --per 100years --pause --at "$work/h" -- sh -c "$job" once & once=$!
keepfs elect boss --pause --at "$work/h" -- sh -c "$job" elect &
keepfs lock --pause --state client --name remote --cluster "$(keepfs token --role mount --at o.data)" \
    /remote -- sh -c "$job" remote &
soon test -s lock.pid -a -s once.pid -a -s elect.pid -a -s remote.pid -a -s impatient.pid
mounted=$(cat lock.pid once.pid elect.pid)
all="$mounted $(<remote.pid)"
each() { for process in $1; do soon "${@:2}" $process; done; }

: the whole cluster is away, with this daemon, until calls fail
end_others
stop
each "$all" is_paused
fails_with 'not connected' stat h/job
soon is_paused "$(<impatient.pid)"
kill $impatient
never wait $impatient
launch h --persistent-mount
start_others
each "$all" not is_paused
each "$all" not is_gone
soon grep -z 'is paused.*continues' said
for path in /job /once/report /elect/boss /remote; do queued $path 1; done

: the session ends
kill -STOP "${pid[h]}"
flock o/job true
for process in $mounted; do is_paused $process; done
kill -CONT "${pid[h]}"
each "$mounted" is_gone
for process in $lock $once; do wait $process && fail "exit code 0" || equal $? 76; done
never test -e terminated
