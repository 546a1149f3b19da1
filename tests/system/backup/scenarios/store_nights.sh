# Generated scripts run under `keepfs backup store` for $NIGHTS nights, and some failed ones again.
# After each prune, a restore equals what the last successful run has left in a local directory.
. "$here/../backup/scenarios/nights.sh"
directories 'daily 1' a b
directories 'last 1' c d
directories 'daily 2 weekly 2' e f
all='a b c d e f'

# Runs the script of node $1 for turn $2 there and locally. Only the first needs real pauses.
run() {
    "$scenarios/nightly_script.py" $SEED $1 $2 >$1.sh
    local expected=0 code=0
    mkdir $1.local
    bash -c "cd $1.local; rest() { :; }; . ../$1.sh" 2>/dev/null || expected=$?
    keepfs backup store $1 --at o -- \
        bash -c "cd \$KEEPFS_BACKUP_DIR; rest() { sleep 2.2; }; . $work/$1.sh" 2>$1.said || code=$?

    if grep -q '# fault' $1.sh; then
        ((expected > 0)) || expected=1
        echo failed >$1.health
        rm -r $1.local
    else
        # A night of half the size is a warning.
        echo '\(ok\|warning\)' >$1.health
        rm -rf $1.good
        mv $1.local $1.good
    fi
    ((code == expected)) || fail "seed $SEED, turn $2: $1 exits with $code: $(cat $1.said $1.sh)"
}
run_all() {
    local jobs=
    for name in "${@:2}"; do run $name $1 & jobs+=" $!"; done
    for job in $jobs; do wait $job; done
}

for n in $(seq $NIGHTS); do
    set_clock $n 2
    run_all $n $all
    set_clock $n 9
    run_all $n.5 $(grep -l failed {a,c,e}.health | cut -c 1)

    prune $n $all
    for name in $all; do
        has_health $(<$name.health) $name
        rm -rf back
        backup restore $name back >restore.out 2>&1
        diff -r $name.good back || fail "seed $SEED, night $n: $name differs: $(<restore.out)"
    done
done

has_at_most() { (($(count $2) <= $1)) || fail "seed $SEED: $(backup list $2)"; }
# What `keep` names stays, and at most the last failure and the good run of the day before it.
for name in b d; do has_at_most 4 $name; done
# The last day without a failure stays, and both runs of the last day whose second run succeeded and
# of the last day on which both failed. The bound leaves out a rare case, as with seed 2280: a
# failed run stays with an earlier good one that has exactly its names.
for name in a c; do has_at_most 5 $name; done
