# Generated scripts run for $NIGHTS nights, and some failed ones again. Each also runs in a local
# directory, which says what the `backup` directory has, and what a restore gives after a prune.
. "$here/../backup/scenarios/nights.sh"
# These run under `store`, and their local directory is emptied before each run.
directories 'daily 1' a b
directories 'last 1' c
directories 'daily 2 weekly 2' d
# These keep their files: e and f under `store --add`, and the others by themselves. A night that
# follows `rm -rf` can be much smaller than the one before.
settings=size_check=no
directories 'daily 1' e g h
directories 'last 1' f i
directories 'daily 2 weekly 2' j
all='a b c d e f g h i j'
wrong() { fail "seed $SEED, turn $turn: $1 $2: $(cat $1.said $1.sh)"; }

# Runs the script of node $1 there and locally. Only the first needs real pauses.
run() {
    "$scenarios/nightly_script.py" $SEED $1 $turn >$1.sh
    local expected=0 code=0 script=". $work/$1.sh"
    [[ $1 != [a-d] ]] || rm -rf disk/$1
    # A stand-in must be one of the versions that this records.
    on_disk $1 "rest() { :; }; set -T; trap 'find . -type f -exec md5sum {} + >>$work/$1.versions' DEBUG EXIT
        $script" 2>/dev/null || expected=$?

    case $1 in
    [a-d]) keepfs backup store $1 --at o -- bash -c "cd \$KEEPFS_BACKUP_DIR; rest() { sleep 2.2; }; $script" ;;
    [ef]) adding $1 "rest() { sleep 2.2; }; $script" ;;
    *) by_itself $1 "rest() { pause; }; $script" ;;
    esac 2>$1.said || code=$?

    if ! grep -q '# fault' $1.sh; then
        # A night of half the size is a warning.
        echo '\(ok\|warning\)' >$1.health
        rm -rf $1.good
        cp -a disk/$1 $1.good
    elif [[ $1 == [a-f] ]]; then
        ((expected > 0)) || expected=1
        echo failed >$1.health
    else
        # Without `store`, only the failure of a writer must be noticed, and a restore can give the
        # files of half a run.
        grep -q 'half # fault' $1.sh && echo failed >$1.health || echo '.*' >$1.health
        rm -rf $1.good
    fi
    ((code == expected)) || wrong $1 "exits with $code"
    diff <(contents disk/$1) <(contents $nodes/$1/backup) >&2 || wrong $1 'has other files'
}

# A restore of node $1 has the files of its last good run. Only those that it names may be older.
check_restore() {
    restore $1
    [ -e $1.good ] || return 0
    diff <(names_in $1.good) <(names_in back) >&2 || wrong $1 'restores other names'

    local file
    for file in $(cd back; find . -type f -printf '%P\n'); do
        ! cmp -s {$1.good,back}/$file || continue
        [[ $1 != [a-d] ]] && grep -qF $file restore.out &&
            grep -q "^$(md5sum <back/$file | cut -c -32)" $1.versions ||
            wrong $1 "restores another $file: $(<restore.out)"
    done
}

for n in $(seq $NIGHTS); do
    set_clock $n 2
    turn=$n
    for_each run $all
    set_clock $n 9
    turn=$n.5
    for_each run $(grep -l failed {a,c,e}.health | cut -c 1)

    prune $n $all
    for name in $all; do
        has_health "$(<$name.health)" $name
        check_restore $name
    done
done

# What `keep` names stays, with the newest snapshot and the newest good one.
for name in a b c e f; do (($(count $name) <= 3)) || fail "seed $SEED: $(cat $nodes/$name/prune)"; done
