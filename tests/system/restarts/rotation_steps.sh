# Shared by the scenarios that rotate the cluster key.

# Succeeds if the replica of `o` has loaded its key file $1 times.
has_loaded() { [ "$(grep -c 'changed; reloaded it' o.log)" = "$1" ]; }
# Takes step $1 with the file `key`, and waits until `o` has loaded that.
rotate() {
    local loads=$(grep -c 'changed; reloaded it' o.log || :)
    keepfs key rotate "$1" key >step.log 2>&1 </dev/null
    soon has_loaded $((loads + 1))
}
# Starts observer $1 with the arguments that name its cluster.
observe() {
    keepfs mount --name "$1" --state "$1.data" "${@:2}" "$work/$1" >>"$1.log" 2>&1 &
    pid[$1]=$!
    soon grep -E "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json"
}
new_token() { keepfs token --role observer --at o.data "$@"; }
# Fails unless the daemon of $1 exits because the cluster refuses it.
is_refused() {
    local code=0
    soon is_gone "${pid[$1]}"
    wait "${pid[$1]}" || code=$?
    umount -cl "$work/$1"
    equal $code 3
}
