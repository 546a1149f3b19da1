# Without a daemon, calls fail after `op_timeout`, and the session ends after its jobs.
# This script holds locks itself.
export KEEPFS_LOST_LOCK=ignore
restart
echo v1 >h/conf && cat h/conf >/dev/null
exec 3<h/conf
{ echo "touch began; $until_go"; printf '# %.0s........\n' {1..30000}; echo touch ended; } >script
cp script o/script
dash h/script 3>&- & script=$!
soon test -e began
keepfs lock h/job -- sh -c 'trap "" TERM; echo $$ >job; exec sleep 300' 2>job.log 3>&- & job=$!
soon test -s job
flock o/job sh -c '! grep -s VmRSS /proc/$(cat job)/status' 3>&- & next=$!
soon queued /job 2
mkdir h/lock/q
exec 4>>h/log 5>>h/locked 6>h/lock/q/me
flock 5
flock 6 && flock -u 6

stop
fails_with 'not connected' timeout 20 stat h/conf
touch go
fails_with 'not connected' touch h/new
fails_with 'not connected' flock h/conf true
wait $next || fail "the lock passed on while the job ran"
never wait $job

echo v2 >o/conf
launch h --persistent-mount
soon flock -n h/conf true
equal "$(cat <&3) $(flock h/job cat h/conf)" "v2 v2"
fails_with 'Input/output error' eval 'echo line >&5'
flock -u 5
echo line >&4
equal "$(cat o/log o/locked)" line
echo $$ >o/lock/q/other
never flock -n 6
wait $script
test -e ended || fail "the script stopped halfway"
