# Without a daemon, calls fail after `op_timeout`, and the session ends after its jobs.
echo v1 >h/conf && cat h/conf >/dev/null
exec 3<h/conf
keepfs lock h/job -- sh -c 'trap "" TERM; echo $$ >job; exec sleep 300' 2>job.log 3>&- & job=$!
soon test -s job
flock o/job sh -c '! grep -s VmRSS /proc/$(cat job)/status' 3>&- & next=$!
soon queued /job 2

stop
fails_with 'not connected' timeout 20 stat h/conf
soon not python3 -c 'import os; os.pread(3, 1, 0)'
fails_with 'not connected' touch h/new
fails_with 'not connected' flock h/conf true
wait $next || fail "the lock passed on while the job ran"
never wait $job

echo v2 >o/conf
start
equal "$(cat <&3) $(flock h/job cat h/conf)" "v2 v2"
