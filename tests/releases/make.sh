#!/bin/bash
# make.sh KEEPFS KIND: writes KIND-*.tar.gz beside this script with a released keepfs.
# README.md lists the kinds. Needs root, FUSE, attr, jq, python3-kazoo and util-linux.
set -eu
keepfs=$1 kind=$2 here=$(cd "$(dirname "$0")" && pwd) work=$(mktemp -d)
declare -A pid port=([a]=9411 [b]=9412 [c]=9413)
export KEEPFS_MAX_FILE_SIZE=2MiB KEEPFS_MAX_INODES=5000 KEEPFS_SESSION_TIMEOUT=60s

clean() {
    kill -9 $(jobs -p) 2>/dev/null || true
    wait || true
    for name in a b c; do umount -l "$work/$name" 2>/dev/null || true; done
    rm -rf "$work"
    mkdir -p "$work/data"
    [ "$kind" = format1 ] || (cd "$work/data" && "$keepfs" key --output key)
}
trap 'clean; rm -rf "$work"' EXIT
[ "$kind" = format1 ] || export KEEPFS_KEY=$work/data/key

await() { until "$@" 2>/dev/null; do sleep 0.1; done; }
start() {
    local name=$1
    mkdir -p "$work/$name"
    "$keepfs" serve --name "$name" --data "$work/data/$name" --mount "$work/$name" \
        --listen "127.0.41.1:${port[$name]}" "${@:2}" 2>>"$work/$name.log" &
    pid[$name]=$!
    await test -e "$work/$name/.keepfs/status"
    await touch -a "$work/$name"
}
crash() { kill -9 "${pid[$1]}"; wait "${pid[$1]}" || true; }
pack() { tar -C "$work/data" --sparse -c . | gzip -9 >"$here/$kind-$1.tar.gz"; }

# Uses every log command. Rejected commands must not consume inode numbers when the log is replayed.
files() (
    mkdir -p "$1"/{conf,seq,old/empty,new} && cd "$1"
    echo v1 >conf/a; echo more >>conf/a; seq 2000 >big; ln big hard; ln -s conf/a link; mkfifo fifo
    mknod null c 1 3; printf x >"$(printf 'n\xff\xfe')"
    truncate -s 1900000 sparse; echo end >>sparse; truncate -s 3M sparse 2>/dev/null && exit 1
    seq 3000 >punched; fallocate -p -o 10 -l 5000 punched; fallocate -l 70000 punched
    setfattr -n user.note -v hello conf/a; setfattr -n user.gone -v x big; setfattr -x user.gone big
    chown 1234:99 conf/a; chmod 2750 conf; mkdir conf/inherits
    touch -d '1969-02-03 04:05:06.789' big
    setfattr -n user.keepfs.role -v sequential seq; echo 1 >seq/n; echo 2 >seq/n
    rmdir old 2>/dev/null && exit 1; mkdir new/empty; mv -T old/empty new/empty; rmdir old
    echo one >one; echo two >two; mv two one; echo x >removed; rm removed
    flock big true
)
# Leaves a byte-range lock, a ticket with a waiter, an ephemeral entry and an unlinked file.
hold() {
    mkdir -p "$1/svc" "$1/lock/deploy"
    setfattr -n user.keepfs.role -v ephemeral "$1/svc"
    mkdir "$1/svc/$2"; echo up >"$1/svc/$2/state"; echo x >"$1/unlinked"
    (exec 7<"$1/unlinked" 8>"$1/svc/$2/lock"; flock 8; rm "$1/unlinked"; exec sleep 600) &
    await test ! -e "$1/unlinked"
    for _ in 1 2; do (exec 9>"$1/lock/deploy/$2"; exec sleep 600) & sleep 0.5; done
}
# Stores znodes, a strategy's snapshot, a file's history and an undo.
level3() (
    cd "$1"
    "$here/znodes.py" "$zookeeper" create
    mkdir backup/node/conf
    echo "full path=$1/app/first/conf" >backup/node/conf/strategy
    echo full >backup/node/conf/run
    echo old >past; getfattr --only-values -n user.keepfs.mzxid past >past.zxid; echo new >past
    echo kept >undone; rm undone; "$keepfs" undo undone
    "$here/look3.sh" "$keepfs" "$1" "$zookeeper" >"$work/data/look3"
)
# Stores a quota, and a token with a scope to read.
level5() (
    cd "$1"
    mkdir team; seq 1000 >team/f
    "$keepfs" limits team --size 1MiB --inodes 50
    "$keepfs" token --at "$1" --read /team >/dev/null
    stat -f -c '%b %f %c %d' team >"$work/data/look5"
)
# Stores an atomic directory with a publication, and leaves a draft open in it.
level6() {
    mkdir "$1/whole"; "$keepfs" role "$1/whole" --atomic
    seq 5000 >"$1/whole/list"
    "$keepfs" file publish "$1/team" "$1/whole/published"
    (echo half; touch "$work/written"; exec sleep 600) >"$1/whole/list" &
    await test -e "$work/written"
}
# Stores a job with `--overdue`, and leaves a file in a backup node that has outgrown the tree.
level6b() {
    "$keepfs" once --per 1d --overdue 4d "$1/job" -- true
    mkdir "$1/backup/node/large"
    yes large | head -c 3M >"$1/backup/node/large/dump"
}
# Stores two snapshots of a `backup` directory, each with another file.
level6c() (
    mkdir -p "$1/backup/node/steps/backup" && cd "$1/backup/node/steps"
    seq 3000 >backup/first; echo >commit
    seq 4000 >backup/second; echo >commit
    jq -es 'map(.delivery.count) == [1, 1]' snapshots/*Z-*/manifest >/dev/null
)
# Stores one run of a script under `keepfs backup store`.
level6d() (
    mkdir -p "$1/backup/node/nightly/backup" && cd "$1/backup/node/nightly"
    "$keepfs" backup store nightly --at "$1" -- \
        sh -c "cd '$PWD/backup'; seq 5000 >dump; sleep 3; echo done >log"
    jq -e '.delivery.count == 2 and .delivery.command' snapshots/latest/manifest >/dev/null
)

# Three replicas, two of which joined, killed at different times: c lacks the last backup, and a
# has entries that were never committed.
clean
zookeeper=
[[ $kind != level* ]] || zookeeper=127.0.41.1:9414
start a --bootstrap "a=127.0.41.1:${port[a]}" ${zookeeper:+--zookeeper "$zookeeper"}
start b --join "127.0.41.1:${port[a]}"
start c --join "127.0.41.1:${port[a]}"
sleep 3
files "$work/b/app/first"
mkdir "$work/a/backup/node/db"
seq 1000 >"$work/c/backup/node/db/backup"
[[ $kind != level* ]] || level3 "$work/a"
[[ $kind != level[456]* ]] || "$keepfs" token --at "$work/a" --write /app --root-squash >/dev/null
[[ $kind != level[56]* ]] || level5 "$work/a"
[[ $kind != level6* ]] || level6 "$work/a"
[[ $kind != level6[bcd] ]] || level6b "$work/a"
[[ $kind != level6[cd] ]] || level6c "$work/a"
[ "$kind" != level6d ] || level6d "$work/a"
hold "$work/a" web
crash c
files "$work/a/app/second"
seq 2000 >"$work/a/backup/node/db/backup"
"$here/look.sh" "$work/a" >"$work/data/look"
crash b
mkdir "$work/a/uncommitted" 2>/dev/null &
sleep 0.5
crash a
pack cluster

# One replica whose log was compacted after a snapshot and then reused its files.
[ "$kind" = format1 ] || exit 0
clean
start a --bootstrap "a=127.0.41.1:${port[a]}"
files "$work/a/app/first"
mkdir "$work/a/backup/node/db"
seq 1000 >"$work/a/backup/node/db/backup"
echo mine | tee "$work/a/backup/node/db/"{status,snapshots/note} >"$work/a/backup/strategy/full/mine"
hold "$work/a" web
for _ in $(seq 80); do dd if=/dev/zero of="$work/a/app/churn" bs=1M count=1 status=none; done
files "$work/a/app/second"
seq 2000 >"$work/a/backup/node/db/backup"
"$here/look.sh" "$work/a" >"$work/data/look"
crash a
pack aged
