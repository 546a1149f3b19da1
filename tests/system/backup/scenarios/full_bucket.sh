# A directory that is full of pruned data makes room, but keeps its last copy if that would not help.
. "$here/../backup/scenarios/common.sh"
mkdir nas
mount -t tmpfs -o size=3M none nas
KEEPFS_GRACE=1s KEEPFS_BUCKET=$work/nas/keepfs relaunch
node db 'stream keep="last 1"'
in_bucket() { ls "nas/keepfs/repository/$(cat nas/keepfs/node/db)/snapshots/${1##*-}"*; }
has_one_pack() { backup prune db; [ "$(find o.data/backup/node/db/data -size +1M | wc -l)" = 1 ]; }
store() { head -c "$1" /dev/urandom | backup store db --json | jq -r .snapshot; }

first=$(store 2M)
soon in_bucket "$first"
store 4M
soon has_one_pack
soon prints 'No space left' backup status db --verbose
in_bucket "$first"

last=$(store 2M)
soon has_one_pack
soon in_bucket "$last"
