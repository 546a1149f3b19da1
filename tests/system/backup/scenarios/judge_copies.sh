# Judges the copies of a node by `stored/NODE/SNAPSHOT`, the files that the test has stored and not
# forgotten. The catalog has no say.
mkdir judged
# The copies, as NODE@HOLDER, that were damaged since they last gave all snapshots.
declare -A damaged

copy_of() { if [ $2 = $KEEPFS_BUCKET ]; then in_bucket $1; else echo $2.data/backup/node/$1; fi; }
kept() { ls -tr stored/$1; }
hashes() {
    (cd "$1" && find config keys data index snapshots pending manifests needs -type f \
        -exec md5sum {} + | sort) 2>/dev/null || :
}

# Succeeds if a cluster that is recovered from `alone` restores each snapshot of node $1.
recovers() (
    unset KEEPFS_BUCKET
    rm -rf recovered
    # The exit code also tells of files that no snapshot needs.
    keepfs recover --rehearse --tree none --from alone --key key recovered >recover.log 2>&1 ||
        grep -q "^$1 " recover.log || return
    keepfs serve --data recovered --key key --listen 127.0.0.1:7009 >recovered.log 2>&1 &
    trap "kill -9 $!; wait $! 2>/dev/null || :" EXIT

    at=recovered
    soon backup list
    [ $1 != vault ] || backup key unlock $1 <$1.password >/dev/null || return
    for name in $(kept $1); do backup restore $1@$name - | cmp - stored/$1/$name || return; done
)

# Each start of restic derives a key, so it reads only the oldest and the newest snapshot.
restic_reads() {
    local name
    for name in $(kept $1 | sed -n '1p; $p' | uniq); do
        stock $1 alone/* dump ${name##*-} /backup | cmp - stored/$1/$name || return
    done
    [ $2 != $KEEPFS_BUCKET ] || stock $1 alone/* check
}

# Fails if the copy of node $1 on $2 is `ok`, unchanged while it is read, and not enough.
is_honest() {
    local state=$(state $1 $2)
    [ "$state" = ok ] || { echo "$1 is $state on $2"; return; }

    local copy=$(realpath $(copy_of $1 $2))
    rm -rf alone
    mkdir alone
    cp -a $copy alone 2>/dev/null || return 0

    # Equal copies are read once.
    local content=$(hashes alone/*)
    local mark=judged/$({ echo "$content"; kept $1; [ $2 != $KEEPFS_BUCKET ] || echo $2; } | md5sum)
    if [ ! -e "$mark" ]; then
        catch_up_all
        [ "$(hashes $copy)" = "$content" ] && is_ok $1 $2 || return 0
        restic_reads $1 $2 && recovers $1 || return
        touch "$mark"
    fi

    echo "$1 is whole on $2"
    is_judged=1
    unset "damaged[$1@$2]"
}

# Damage is silent, so a replica has some rounds to find it.
judge() {
    local end=$((SECONDS + 60))
    until is_honest $1 $2; do
        [ -v "damaged[$1@$2]" ] && ((SECONDS < end)) || fail "$1 is ok on $2, but not whole"
        sleep 1
    done
}

await_and_judge() {
    local is_judged=
    until [ -n "$is_judged" ]; do soon is_ok $1 $2; judge $1 $2; done
}
