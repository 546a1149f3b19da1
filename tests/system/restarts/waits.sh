# A blocking request for a lock waits through each kind of outage. Others keep their answers.
export KEEPFS_OP_TIMEOUT=3s
trap "" XFSZ
restart
mkdir o/lock/{new,same}
touch o/f

hold() {
    rm -f go ran
    sh -c "exec 7<o/f 8>o/lock/new/first 9>o/lock/same/me; flock 7; $until_go" 4>&- & holder=$!
    for lock in /f /lock/new /lock/same; do soon queued $lock 1; done
}
ask() {
    bash -c 'exec 9>h/f; flock 9; echo flock >>ran' & waiters=($!)
    python3 -c 'import fcntl, os; fcntl.lockf(open("h/f", "a"), 2, 1); os.write(1, b"range\n")' >>ran & waiters+=($!)
    bash -c 'echo $$ >h/lock/new/me && echo new' >>ran & waiters+=($!)
    dash -c 'echo $$ >h/lock/same/me && echo same' >>ran & waiters+=($!)
}
all_are_queued() { soon queued /f "${1-3}"; soon queued /lock/new 2; soon queued /lock/same 2; }
release() {
    never test -s ran
    touch go
    for process in $holder "${waiters[@]}"; do wait $process; done
    equal "$(sort ran | xargs)" 'flock new range same'
    for lock in /f /lock/new /lock/same; do soon queued $lock 0; done
}

: the requests arrive without a quorum
hold
cut_off
soon grep 'is offline' h/.keepfs/status
ask
fails_with 'Read-only' flock -n h/f true
fails_with 'Read-only' flock -w 1 h/f true
fails_with 'no quorum' keepfs lock h/f true
timeout 5 flock h/f true || equal $? 124
signal_others CONT
all_are_queued
release

: the session ends while the daemon is away
fill_disk() {
    prlimit --pid "${pid[h]}" --fsize=500000
    head -c 600000 /dev/urandom >o/large
    never wait "${pid[h]}"
}
for end in stop crash ${pid[p]:+fill_disk}; do
    hold
    exec 4>>h/late
    ask
    flock -w 8 h/f true & impatient=$!
    all_are_queued 4
    $end
    never wait $impatient
    soon queued /f 1
    start 4>&-
    all_are_queued
    release

    flock 4
    never flock -n o/late true
    exec 4>&-
done

: a waiter keeps its truncation, but gets no new range after it has lost one
hold
echo old contents >o/f
(flock 9; echo new >&9) 9>h/f & writer=$!
python3 -c 'import fcntl, time; f = open("o/db", "a"); fcntl.lockf(f, 2, 1); time.sleep(300)' &
soon queued /db 1
fails_with 'Input/output' python3 -c \
    'import fcntl; f = open("h/db", "a"); fcntl.lockf(f, 2, 1, 5); fcntl.lockf(f, 2, 1)' & ranges=$!
soon queued /f 2
soon queued /db 3
kill -STOP "${pid[h]}"
soon queued /f 1
kill -CONT "${pid[h]}"
soon queued /f 2
touch go
for process in $holder $writer $ranges; do wait $process; done
holds o/f new

: with offline=fail, a waiter gets an error
keepfs stop h
wait "${pid[h]}"
KEEPFS_MOUNT_OPTIONS=offline=fail start
hold
fails_with 'Input/output' bash -c 'flock 9 9<h/f' & waiters=($!)
fails_with 'Input/output' bash -c 'echo $$ >h/lock/new/me' & waiters+=($!)
soon queued /f 2
soon queued /lock/new 2
kill -STOP "${pid[h]}"
soon queued /f 1
kill -CONT "${pid[h]}"
for process in "${waiters[@]}"; do wait $process; done
