# Replica `p` misses a rotation of the key, and later has a key of another cluster.
. "$here/remedies.sh"
. "$here/rotation_steps.sh"

stop_p() { kill "${pid[p]}"; wait "${pid[p]}"; }
start_p() {
    env -u KEEPFS_MOUNT keepfs serve --name p --data p.data --key p.key --listen 127.0.0.1:7003 \
        >>p.log 2>&1 &
    pid[p]=$!
}
is_only_problem() {
    soon checks_as 1 "$1" "${@:2}"
    never grep -E 'unreachable|member replace' check.log
}

restart --http 7480
soon grep 'disk free.* on p' o/.keepfs/status
stop_p
cp key p.key
for step in begin switch finish; do rotate $step; done
soon is_ready o
observe g "$(new_token)"
problem 1 'replica p is unreachable'

start_p
problem 1 'replica p has missed a key rotation'
jq -e '[.problems[].kind] - ["key_rotation"] == ["missed_rotation"]' o/.keepfs/status.json
never keepfs doctor --at "$work/o" >doctor.log
is_only_problem 'replica p has missed a key rotation' "$work/g"
is_only_problem 'replica p has missed a key rotation' --cluster "$(new_token)" --state client
soon checks_as 2 'replica p has missed a key rotation' p.data
soon eval 'checks_as 2 . p.data && ! grep unreachable check.log'
equal "$(grep -c '\* replica p has missed' check.log)" 1
never grep 'keepfs recover' check.log
login=$(keepfs console login --token --role admin --at h.data)
is_in_console() {
    curl -sf --noproxy '*' --oauth2-bearer "$login" 127.0.0.1:7480/api/v1/overview |
        jq -e '[.members[] | select(.other_key) | .name] == ["p"]'
}
soon is_in_console

: the report ends with its cause
stop_p
problem 1 'replica p is unreachable'
soon checks_as 1 'replica p is unreachable' "$work/g"
start_p
problem 1 'replica p has missed a key rotation'
cp key p.key
is_fine
soon checks_as 0 . "$work/g"

: a key that no rotation explains
stop_p
keepfs key >p.key
start_p
problem 1 'replica p answers at 127.0.0.1:7003 with another cluster key'
stop_p
cp key p.key
start_p
is_fine
