# A wait ends before the request timeout of its mount, counted from the call, however often the
# daemon restarts and whatever the setting says by then. Only keepfs sees the setting.
mkdir -p settings/fuse
mount --bind settings /proc/sys/fs
keepfs stop "$work/h"
echo 16 >settings/fuse/max_request_timeout
start
echo 0 >settings/fuse/max_request_timeout

touch h/lck
exec 5<o/lck
flock 5
wait_for_lock() {
    python3 -c 'import ctypes, errno, os, time
file = os.open("h/lck", os.O_RDONLY)
start = time.monotonic()
ctypes.CDLL(None, use_errno=True).flock(file, 2)
result = errno.errorcode[ctypes.get_errno()], time.monotonic() - start
assert result[0] == "ETIME" and 11 < result[1] < 16, result' 5<&-
}

exec 6>o/job
flock 6
keepfs lock h/job -- true 5<&- 6>&- & job=$!
soon queued /job 2
wait_for_lock & first=$!
soon queued /lck 2
sleep 4
restart
restart
wait $first
flock -u 6
wait $job

# The keeper ends this one, before `op_timeout` would.
soon queued /lck 1
wait_for_lock & second=$!
soon queued /lck 2
sleep 7
stop
wait $second
