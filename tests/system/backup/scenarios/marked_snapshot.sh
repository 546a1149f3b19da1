# A prune has marked the bucket's only good snapshot before the bucket has learned of the next one.
grace=1h
. "$here/../backup/scenarios/bucket_steps.sh"

manifests() { ls nas/keepfs/repository/*/manifests; }
has_gone_on() { catch_up & test -e $step.paused || is_copied; }
# Makes the bucket writable again, and checks it after each step of the copy.
copy_in_steps() {
    catch_up
    touch $step.pause
    mount -o remount,rw nas

    # No step before the first manifest changes what a recovery takes.
    local before=$(manifests)
    while soon has_gone_on && [ -e $step.paused ]; do
        [ "$(manifests)" = "$before" ] || has_backup || fail "the bucket has only $(manifests)"
        mv $step.paused $step.pause
    done
    rm -f $step.pause $step.paused
    has_backup
}

mount -o remount,ro nas
back_up
equal "$(going web)" 1
copy_in_steps

# The bucket has the next snapshot already, but as a suspect one.
rm src/stays
echo little >src/changes
fails_with shrunk backup run web
catch_up
soon is_copied
mount -o remount,ro nas
backup accept web >/dev/null
equal "$(going web)" 2
copy_in_steps
