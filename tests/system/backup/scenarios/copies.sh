# Helpers of the scenarios in which all three replicas have one directory as their bucket.
. "$here/../backup/scenarios/common.sh"
mount -m -t tmpfs none nas
export KEEPFS_GRACE=1s KEEPFS_TREE_BACKUP=0s KEEPFS_BUCKET=$work/nas/keepfs
at=p.data nodes=p/backup/node

end() { kill "${pid[$1]}"; wait "${pid[$1]}"; unset "pid[$1]"; }
begin() { if [ "$1" = h ]; then start; else launch "$1"; soon is_ready "$1"; fi; }
catch_up_all() { for host in "${!pid[@]}"; do catch_up $host; done; }
in_bucket() { echo "nas/keepfs/repository/$(cat "nas/keepfs/node/$1")"; }
files() { (cd "$1" && find data index snapshots -type f | sort); }
# Prints the state of node $1 on the replica or bucket $2. `matrix` fails while any is behind.
state() {
    { backup matrix --json || :; } |
        jq -r --arg node "$1" --arg copy "$2" \
            '.[] | select(.node == $node) | (.copies + .buckets)[$copy].state'
}
is_ok() { [ "$(state "$1" "$2")" = ok ]; }
# Runs stock restic on the directory $2, which is a copy of node $1.
stock() {
    [ -e "$1.password" ] || backup key password "$1" >"$1.password"
    timeout 30 restic -q --no-cache --no-lock -p "$1.password" -r "${@:2}"
}
# Stores random bytes in node $1 and in the file $2, and prints the snapshot's name.
store_random() { head -c 100k /dev/urandom | tee "$2" | backup store "$1" --json | jq -r .snapshot; }
is_uploaded() { compgen -G "$(in_bucket $1)/manifests/$2@*" >/dev/null; }
is_in_bucket() { compgen -G "$(in_bucket $1)/snapshots/${2##*-}*" >/dev/null; }
# Stores a snapshot of node $1, and waits until it has pushed the one in `last` out of the bucket.
replace_last() {
    local node=$1 old=$last
    last=$(store_random $node content)
    soon is_uploaded $node "$last"
    soon eval 'backup prune $node; ! is_in_bucket $node $old'
}
