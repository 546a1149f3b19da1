# A prune has marked the bucket's only snapshot before the next one is copied there.
grace=1h
. "$here/../backup/scenarios/bucket_steps.sh"

mount -o remount,ro nas
back_up
equal "$(going web)" 1
catch_up
touch $step.pause
mount -o remount,rw nas

# No step before the first manifest changes what a recovery takes.
manifests() { ls nas/keepfs/repository/*/manifests; }
before=$(manifests)
has_gone_on() { catch_up & test -e $step.paused || is_copied; }
while soon has_gone_on && [ -e $step.paused ]; do
    [ "$(manifests)" = "$before" ] || has_backup || fail "the bucket has only $(manifests)"
    mv $step.paused $step.pause
done
has_backup
