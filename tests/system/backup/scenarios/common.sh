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
# Restarts `o` with further flags.
relaunch() { kill "${pid[o]}"; wait "${pid[o]}"; launch o "$@"; soon is_ready o; }
health() { backup status "$1" --verbose | sed -n 's/^health = //p' || :; }
# Prunes node $1, and prints how many of its snapshots go.
going() { backup prune "$1" >/dev/null; grep -c ^goes "$nodes/$1/prune" || :; }
# Runs restic as a client of node $1.
as_client() { (eval "$(backup key restic "$1")"; restic --no-cache -q "${@:2}"); }
# Has host $1, or else `o`, do its background work now.
catch_up() {
    echo '{"version": 1, "verb": "testing.catch_up"}' | nc -NU "${1:-o}.data/control" | grep -q '"ok"'
}
# Runs a command as user $1, who is also in group 500.
as() { setpriv --reuid "$1" --regid "$1" --groups 500 "${@:2}"; }
# Succeeds if the daemon of `h` has at most $2 threads whose name begins with $1.
has_threads() { (($(cat /proc/"${pid[h]}"/task/*/comm 2>/dev/null | grep -c "^$1" || :) <= $2)); }
