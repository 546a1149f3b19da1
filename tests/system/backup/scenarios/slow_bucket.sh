# Stops the copy to a bucket at each step, and lets backups and prunes overtake it at random ones.
# Each time, the bucket alone brings a backup back. Then a prune overtakes a rehearsal.
. "$here/../backup/scenarios/common.sh"
mount -m -t tmpfs none nas
KEEPFS_GRACE=1s KEEPFS_TREE_BACKUP=0s KEEPFS_BUCKET=$work/nas/keepfs relaunch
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
for seed in $SEEDS; do
    RANDOM=$seed
    overtaken=$((seed == 0 ? 0 : RANDOM % 10))
    touch $step.pause
    back_up

    for ((number = 0; ; number++)); do
        soon eval "test -e $step.paused || { is_pruned && is_copied; }"
        [ -e $step.paused ] || break

        ((number != overtaken)) || { ((seed == 0 || RANDOM % 2)) || back_up; soon is_pruned; }
        has_backup || fail "seed $seed, step $number"
        mv $step.paused $step.pause
    done
    has_backup
    rm $step.pause
done

rm -r new
(touch $BASHPID.SourcesListed.pause; rehearse) >report & recovery=$!
soon test -e $recovery.SourcesListed.paused
back_up
soon is_pruned
soon is_copied
rm $recovery.SourcesListed.paused
wait $recovery || fail "$(cat report)"
