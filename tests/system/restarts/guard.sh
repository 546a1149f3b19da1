# No holder runs beside the next one, and nobody else is signaled.
restart
mkdir h/lock/q h/lock/other h/lock/tty

# Starts a job under the lock h/$1, and a next holder on `o` that fails if the job still runs.
hold() {
    flock "h/$1" sh -c 'sleep 300 3>&- & echo $! >"$0.pid"; wait' "$1" &
    soon test -s "$1.pid"
    (flock 9; is_paused "$(<"$1.pid")" || is_gone "$(<"$1.pid")") 9<"o/$1" & next=$!
    soon queued "/$1" 2
}
was_killed() { soon grep "process $(<"$1.pid") (sleep) was killed" h.log; soon is_gone "$(<"$1.pid")"; }

hold job
flock h/inherited sh -c 'sleep 300 & echo $! >inherited.pid'
sh -c 'echo $$ >h/lock/q/me; echo $$ >ticket.pid; exec sleep 300' &
(exec 9>h/redirected; flock 9; echo $BASHPID >redirected.pid; exec sleep 300) &

# Bystanders: readers, a byte range, and a process that another user's ticket names.
sleep 300 <h/job & bystanders=($!)
sleep 300 <h/inherited & bystanders+=($!)
python3 -c 'import fcntl, time; f = open("h/db", "w"); fcntl.lockf(f, 2, 1); time.sleep(300)' &
bystanders+=($!)
chmod 777 h/lock/other
setpriv --reuid 65534 sh -c "echo $! >h/lock/other/me"
flock h/job true 2>/dev/null & waiter=$!
keepfs lock h/graceful -- sh -c 'trap ": >terminated; exit" TERM; touch began; sleep 300 & wait' &

mkfifo typed && exec 8<>typed
script -qfc 'bash --norc -i' terminal <&8 >/dev/null &
echo 'sleep 300 & echo $! >aside.pid; exec 9>h/tty; flock 9; echo $$ >shell.pid' >&8
echo 'trap "" TSTP TTOU; exec 9>h/trapped; flock 9; echo $$ >trapped.pid; sleep 300; :' >trapped.sh
sleep 300 | script -qc "bash -c 'bash trapped.sh; :'" /dev/null >/dev/null &
soon test -s trapped.pid
soon test -s shell.pid -a -s ticket.pid -a -s redirected.pid -a -e began
soon queued /db 1
soon queued /job 3
bystanders+=("$(<shell.pid)" "$(<aside.pid)")
keepfs locks h/inherited | grep -qw "$(<inherited.pid)"

kill -STOP "${pid[h]}"
wait $next || fail "the lock passed on while the job ran"
for name in job inherited ticket redirected trapped; do is_paused "$(<$name.pid)"; done
for process in "${bystanders[@]}"; do never is_paused "$process"; done
test -e terminated
kill -CONT "${pid[h]}"

for name in job inherited ticket redirected; do was_killed $name; done
grep -q "(flock) was killed.* on /job; likewise.* $(<job.pid) (sleep)" h/.keepfs/status
soon grep 'this shell has lost its locks' terminal
for process in "${bystanders[@]}"; do in_state RSD "$process"; done
wait $waiter
never grep "process $waiter " h.log
soon is_ready h

# A start that replaces the mount, a crash of a mount that is not persistent, and a stop.
hold replaced
stop
launch h
wait $next || fail "the lock of a replaced mount passed on while the job ran"
was_killed replaced
soon is_ready h

hold crashed
crash
start
wait $next || fail "the lock of a dead mount passed on while the job ran"
was_killed crashed

hold stopped
kill -9 $(guard)
soon grep 'guard was lost' h.log
keepfs stop h
wait $next || fail "the lock of a stopped daemon passed on while the job ran"
was_killed stopped
soon not guard
