# Commands find a daemon that runs, but has no mount and no admin socket yet.
keepfs stop h
kill -INT "${pid[o]}"
wait "${pid[h]}" "${pid[o]}"
fails_with 'no keepfs is running' keepfs status

KEEPFS_OP_TIMEOUT=60s launch h
waits="observer h runs as process ${pid[h]}, and waits for the replicas before it mounts $work/h"
soon sh -c "keepfs status 2>&1 | grep 'observer h runs'"
for command in 'status --check' 'status --json' 'status h' "status --at $work/h" 'status h.data' \
    'member list' locks doctor 'doctor h'; do
    fails_with "$waits" keepfs $command
done
fails_with "$waits" setpriv --reuid 65534 --regid 65534 --clear-groups keepfs status
fails_with 'no daemon named other' keepfs status other

crash
fails_with 'no keepfs is running' keepfs status

# The port of `o` is bound, and does not answer.
launch o
soon is_ready o
kill -STOP "${pid[o]}"
keepfs serve --name p --data p.data --key key --listen 127.0.0.1:7003 --join 127.0.0.1:7002 \
    2>p.log &
soon sh -c "keepfs status --at p.data 2>&1 | grep 'replica p runs as process $!'"
kill -CONT "${pid[o]}"

launch h
soon is_ready h
soon keepfs status --at p.data
soon sh -c '! ls /run/keepfs/*.starting'

# No other host can have a key that has just been generated.
TEST_QUICK_BOOTSTRAP= keepfs up new --data new.data >new.log 2>&1 &
soon grep -x ready new.log
never grep 'listening for members' new.log
