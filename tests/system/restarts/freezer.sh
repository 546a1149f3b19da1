# A pause is undone or completed whatever becomes of the guard, and no ordinary end of the daemon
# lets a holder run beside the next one.
start_guarded() { start; soon guard; }
stop
start_guarded
mkdir "$cgroup/app"
# Starts `flock -o` in a cgroup of its own. Its job survives SIGTERM, and its pid is then in $job.
hold() {
    rm -f job.pid terminated
    (echo 0 >"$cgroup/app/cgroup.procs"; exec flock -o "h/$1" sh -c \
        'trap ": >terminated" TERM; echo $$ >job.pid; while :; do sleep 0.1; done') 2>/dev/null &
    holder=$!
    soon test -s job.pid
    job=$(<job.pid)
}
follow() { (flock 9; is_paused $job || is_gone $job) 9<"o/$1" & next=$!; soon queued "/$1" 2; }
is_tidy() { [ -z "$(find "$cgroup" -name '*-paused-*')" ]; }

: the guard dies during a pause, and the session resumes
hold first
end_others
soon is_paused $job
kill -9 $(guard)
soon grep 'guard was lost' h.log
soon grep -x 'frozen 1' "$cgroup"/app/*/cgroup.events
start_others
soon grep -x $job "$cgroup/app/cgroup.procs"
soon is_tidy
soon not grep 'is stopped' h/.keepfs/status

: all three processes die during a pause, and the next mount kills the holder
kill -STOP "${pid[h]}"
soon is_paused $job
kill -9 $(guard) $(keeper)
crash
start_guarded
soon is_gone $job
soon is_tidy

: a kill by name spares the guard
hold second
follow second
kill -TERM $(guard)
kill -9 $({ pidof -d $'\n' keepfs; pgrep keepfs; pgrep -f keepfs; } | grep -vxE "1|$next|${pid[o]}") || :
wait "${pid[h]}" || :
start_guarded
wait $next || fail "the lock passed on while the job ran"
soon is_gone $job

: a stop keeps the lock from SIGTERM until SIGKILL, and lets no waiter go on
hold third
follow third
mkdir o/lock/q && echo $$ >o/lock/q/first
(exec 9>h/third; flock 9 || :; touch unlocked) & waiters=($!)
bash -c 'echo $$ >h/lock/q/me; touch unlocked' & waiters+=($!)
soon queued /third 3
soon queued /lock/q 2
keepfs stop h >said
for waiter in "${waiters[@]}"; do grep "^Ending process $waiter," said; never wait $waiter; done
never test -e unlocked
equal "$(grep -o '^Ending.* h/third' said)" "Ending process $holder, which uses a lock: flock -o h/third"
wait $next || fail "the lock passed on while the job ran"
test -e terminated
soon is_gone $job

: a holder is paused in time among two million descriptors
start_guarded
read -r < <(python3 -S -c '
import os, time
for _ in range(1000): os.dup(2)
all(os.fork() for _ in range(2000)) and print(flush=True)
time.sleep(300)')
hold fourth
follow fourth
kill -STOP "${pid[h]}"
wait $next || fail "the lock passed on while the job ran"
