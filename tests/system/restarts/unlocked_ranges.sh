# A process that has unlocked its byte range can make changes after its session is lost, whenever it
# has unlocked. One that still has its range cannot.
export KEEPFS_LOST_LOCK=ignore

# Starts process $1, which obeys `ask`.
obey() {
    mkfifo "$1.asked" "$1.answered"
    python3 -c "if True:
        import fcntl, os
        file = open('h/$1', 'a+')
        lock = lambda: fcntl.lockf(file, fcntl.LOCK_EX, 4, 2)
        unlock = lambda: fcntl.lockf(file, fcntl.LOCK_UN, 4, 2)
        change = lambda: os.mkdir('h/$1.changed')
        while True:
            try: globals()[open('$1.asked').read().strip()](); answer = 'ok'
            except OSError as error: answer = error.strerror
            with open('$1.answered', 'w') as answered: answered.write(answer)" &
}
ask() { echo "$2" >"$1.asked"; equal "$1: $(<"$1.answered")" "$1: ${3-ok}"; }

for process in before during after never; do
    obey $process
    ask $process lock
done
ask before unlock
restart

session=$(jq .session h/.keepfs/status.json)
cut_off
ask during unlock
kill -STOP "${pid[h]}"
signal_others CONT
soon queued /never 0
kill -CONT "${pid[h]}"
soon jq -e ".session != null and .session != $session" h/.keepfs/status.json
ask after unlock

for process in before during after; do ask $process change; done
ask never change 'Input/output error'
