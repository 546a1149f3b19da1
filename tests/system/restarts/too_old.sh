# A daemon refuses the mounts of a keepfs older than 0.1.9, and leaves them as they are.
is_refused() {
    local code=0
    : >h.log
    launch h "$@" 3>&-
    wait "${pid[h]}" || code=$?
    equal $code 3
    grep 'older than 0.1.9: start 0.1.9 as the step between' h.log
}
notes() { find "/proc/$(keeper)/fd" -lname '*keepfs-notes*'; }
# Replaces the saved state with file $1.
set_state() { truncate -s 64 "$(notes)"; cat "$1" >>"$(notes)"; }
old_state=$here/../../golden/handover1/locks

exec 3>>h/log
flock 3
echo 1 >&3
stop

: a saved state that lacks its last parts
tail -c +65 "$(notes)" >state
set_state "$old_state"
is_refused --persistent-mount
set_state state

: a keeper of protocol 1, beside a mount that the daemon would end
python3 - 3>&- <<'END' & old_keeper=$!
import socket
listener = socket.socket(socket.AF_UNIX)
listener.bind("h.data/mounts/0:0")
listener.listen()
open("listening", "w").close()
listener.accept()[0].send(b"\1")
END
soon test -e listening
is_refused
wait $old_keeper
rm h.data/mounts/0:0

: the mount has lost nothing
start 3>&-
grep 'taken over with its open files' h.log
echo 2 >&3
never flock -n o/log true
equal "$(xargs <o/log)" '1 2'
exec 3>&-

: the other remedy
stop
set_state "$old_state"
is_refused --persistent-mount
keepfs stop h
start
equal "$(xargs <h/log)" '1 2'
