# Helpers of the scenarios in this directory, which `restarts/host.sh` runs.
scenarios=$(dirname "${BASH_SOURCE[0]}")
nodes=o/backup/node
backup() { keepfs backup --at "${at:-o.data}" "$@"; }
# Creates the node $1 with the strategy $2, on the host $3.
node() { mkdir "$nodes/$1"; echo "${3:-o}" >"$nodes/$1/host"; echo "$2" >"$nodes/$1/strategy"; }
prints() { [[ $("${@:2}" 2>&1) == *"$1"* ]]; }
count() { backup list "$1" --json | jq length; }
# Kills the daemon of host $1, and removes its mount.
lose() { kill -9 "${pid[$1]}"; wait "${pid[$1]}" 2>/dev/null || :; umount -cl "$work/$1"; }
soon keepfs history o
