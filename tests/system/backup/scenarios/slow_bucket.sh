# Stops the copy to a bucket at each step, and lets backups and prunes overtake it at random ones.
# Each time, the bucket alone brings a backup back. Then a prune overtakes a rehearsal.
grace=1s
. "$here/../backup/scenarios/bucket_steps.sh"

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
