# Helpers for scripts that run under `keepfs backup store` on `h`.
. "$here/../backup/scenarios/common.sh"

# Makes a node with a `backup` directory that `h` may write, for each name.
directories() { for name; do mkdir -p $nodes/$name/backup; keepfs role $nodes/$name --trust h >/dev/null; done; }
# Runs the script $2 in the `backup` of node $1.
store() { keepfs backup store "$1" --at "${on:-h}" -- bash -c "cd \$KEEPFS_BACKUP_DIR; $2"; }
# Like `store`, in the background. Sets `job` to the pid of `keepfs`.
begin() {
    keepfs backup store "$1" --at h -- bash -c "cd \$KEEPFS_BACKUP_DIR; $2" >>store.log 2>&1 &
    job=$!
}
exits_with() { local code=0; "${@:2}" || code=$?; equal "${*:2}: $code" "${*:2}: $1"; }
# Prints the contents of the files that a restore of $1 gives, after their names.
restored() {
    rm -rf back
    backup restore "$1" back >restore.out 2>&1
    (cd back; grep -rH '' * | sort | xargs)
}
states() { backup list "$1" --json | jq -r '.[].state' | xargs; }
has_states() { [ "$(states $1)" = "$2" ]; }
is_empty() { [ -z "$(ls -A h/backup/node/$1/backup)" ]; }
has_health() { [ "$(health $2)" = $1 ]; }
