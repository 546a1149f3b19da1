# A directory as the bucket: absent, mounted, slow, hung, and as the last copy.
. "$here/../backup/scenarios/common.sh"
mkdir srv disk
mount -t tmpfs none disk
KEEPFS_BUCKET="$work/srv/nas/" relaunch
# `matrix` fails while any node is behind.
is_copied() { [ "$({ backup matrix --json || :; } | jq -r ".[] | select(.node == \"$1\") | .buckets[]?.state")" = ok ]; }
has_failed() { prints "$1" backup status db --verbose; }
store() { backup store "$1" -- "${@:2}" >/dev/null; }

mkdir srv/nas $nodes/db
store db seq 10
soon has_failed 'is not mounted'
equal "$(ls -A srv/nas)" ''

# From here on, the disk beneath is neither the root's nor that of the replica's data.
mkdir staged
mount -t tmpfs none staged
mkdir staged/nas
mount --bind disk staged/nas
mount --move staged srv
store db seq 20
soon is_copied db
export RESTIC_PASSWORD=$(backup key password db) RESTIC_REPOSITORY=disk/repository/$(cat disk/node/db)
restic -q --no-cache check --read-data
restic -q --no-cache dump latest /backup | cmp - <(seq 20)
equal "$(find disk -mindepth 1 -perm /077)" ''

umount -l srv/nas
soon has_failed 'srv/nas is not mounted'
store db seq 30
equal "$(ls -A srv/nas)" ''

# A FUSE mount without a server blocks every call, as a dead NAS does.
kill "${pid[o]}"; wait "${pid[o]}"
{ mount -ci -t fuse -o fd=8,rootmode=40000,user_id=0,group_id=0 nas "$work/srv/nas"; sleep 600 & } 8<>/dev/fuse
server=$!
KEEPFS_BUCKET="$work/srv/nas" launch o
soon is_ready o
store db seq 40
soon has_failed 'does not answer'
store db seq 50
backup verify db
kill $server
umount -cl "$work/srv/nas"
mount --bind disk srv/nas

# A slow upload holds up no other node, and no run saves the bucket itself.
node slow 'stream bandwidth=64KiB/s'
store slow head -c 20M /dev/urandom
soon test -e disk/node/slow
store db seq 60
soon is_copied db
never is_copied slow
node all "full path=$work/srv"
backup run all
equal "$(ls "$nodes/all/snapshots/latest/files$work/srv/nas" 2>&1)" ''

soon is_copied .keepfs-tree
kill -INT "${pid[h]}"; wait "${pid[h]}"
lose o
rm -r o.data
keepfs recover --from disk --key key o.data >report || grep -qE 'slow|all' report
keepfs serve --data o.data --key key --name o --listen 127.0.0.1:7002 --mount "$work/o" >>o.log 2>&1 & pid[o]=$!
soon is_ready o

# The reinstalled host's cron job comes before the operator.
fails_with 'the node is held' store db echo blank
backup restore db - | cmp - <(seq 60)
backup resume db
store db seq 70
