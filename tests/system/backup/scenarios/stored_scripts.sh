# Helpers for scripts that run under `keepfs backup store` on `h`.
. "$here/../backup/scenarios/common.sh"
. "$scenarios/oracle.sh"

# Makes a node with a `backup` directory that `h` may write, for each name.
directories() { for name; do mkdir -p $nodes/$name/backup; keepfs role $nodes/$name --trust h >/dev/null; done; }
# Runs the script $2 in the `backup` of node $1, with the flag $flag.
store() { keepfs backup store "$1" ${flag-} --at "${on:-h}" -- bash -c "cd \$KEEPFS_BACKUP_DIR; $2"; }
# Like `store`, in the background. Sets `job` to the pid of `keepfs`.
begin() {
    keepfs backup store "$1" ${flag-} --at h -- bash -c "cd \$KEEPFS_BACKUP_DIR; $2" >>store.log 2>&1 &
    job=$!
}
exits_with() { local code=0; "${@:2}" || code=$?; equal "${*:2}: $code" "${*:2}: $1"; }
# Prints the contents of the files that a restore of $1 gives, after their names.
restored() {
    restore "$1"
    (cd back; grep -rH '' * | sort | xargs)
}
states() { backup list "$1" --json | jq -r '.[].state' | xargs; }
has_states() { [ "$(states $1)" = "$2" ]; }
has_health() { [ "$(health $2)" = $1 ]; }
