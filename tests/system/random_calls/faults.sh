# Runs faults.py with the arguments in $CALLS, and starts `h` again whenever that has ended it.
serve_zookeeper

# On one core, the daemon reads all requests in one thread, which saboteur.py can hold.
cores=$(taskset -pc $$ | cut -d ' ' -f 6)
taskset -pc "${cores##*[-,]}" $$ >/dev/null

# A restart ends the daemon with 0, and a crash with SIGKILL. After any other end, calls fail.
stop
(
    code=0
    while ((code == 0 || code == 128 + 9)); do
        launch h --persistent-mount
        wait "${pid[h]}" 2>/dev/null && code=0 || code=$?
    done
    echo "the daemon of h has exited with $code" >&2
) &
taskset -c "$cores" /usr/bin/python3 -BS "$here/../random_calls/faults.py" $CALLS </dev/null
