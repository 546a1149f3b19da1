# Helpers for scenarios that stop the copy to a bucket. Set `grace` first. The bucket has one backup.
. "$here/../backup/scenarios/common.sh"
mount -m -t tmpfs none nas
KEEPFS_GRACE=$grace KEEPFS_TREE_BACKUP=0s KEEPFS_BUCKET=$work/nas/keepfs relaunch
mkdir src
head -c 200k /dev/urandom >src/stays
node web "full path=$work/src keep='last 1'"

copy=o.data/backup/node/web step=${pid[o]}.BucketStep
files() { (cd "$1"; find data index snapshots manifests -type f | sort); }
is_copied() { [ "$(files $copy)" = "$(files nas/keepfs/repository/$(cat nas/keepfs/node/web))" ]; }
is_pruned() { backup prune web; catch_up; (($(cat $copy/data/*/* | wc -c) < 600000)); }
# The pack that has `stays` must be written again.
back_up() { head -c 300k /dev/urandom >src/changes; backup run web >/dev/null; }
rehearse() { exec keepfs recover --rehearse --tree none --json --from nas/keepfs --key key "$work/new"; }
has_backup() { rm -rf new; (($( (rehearse) 2>recovery.log | jq '.nodes[0].snapshots') > 0)); }

back_up
soon is_copied
