# Fills disks, stops replicas, prunes, and changes `host`, `copies` and the members: first in a
# fixed order, and then $STEPS times for each of $SEEDS. A backup follows each step. Then stock
# restic must restore every kept snapshot from each copy that is `ok`, and check the bucket.
#
# Only `p` has the key of `vault`. At most one of `h` and `o` is full or stopped.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do
    end $host
    mount -m -t tmpfs -o size=500M,mode=700 none $host.data/backup
    begin $host
done
mkdir stored judged
head -c 2M /dev/urandom >shared
impaired=

configure() {
    echo "stream keep='last 2' ${1:+copies=$1}" >$nodes/web/strategy
    echo "stream keep='last 2' ${1:+copies=$1} key=host" >$nodes/vault/strategy
}
node web stream p
node vault stream p
configure

heal() {
    [ -n "$impaired" ] || return 0
    mount -o remount,size=500M $impaired.data/backup
    [ -v "pid[$impaired]" ] || begin $impaired
    impaired=
}
# There is room for indexes and trees, but not for the data.
step_fill() {
    heal
    impaired=$1
    local used=$(df -k --output=used $1.data/backup | tail -n 1)
    mount -o remount,size=$((used * 11 / 10 + 500))k $1.data/backup
}
step_stop() { heal; impaired=$1; end $1; }
step_heal() { heal; }
step_host() { echo $1 >$nodes/web/host; }
step_copies() { configure "$@"; }
# The owner may be away, or lack a snapshot.
step_prune() {
    for node in web vault web vault; do timeout 20 keepfs backup --at $at prune $node || :; done
}
step_replace() {
    heal
    step_host p
    keepfs member --at $at remove o
    wait "${pid[o]}" || :
    umount -cl o 2>/dev/null || :
    umount o.data/backup
    rm -r o.data
    mkdir -m 700 o.data
    mount -m -t tmpfs -o size=500M,mode=700 none o.data/backup
    keepfs serve --data o.data --key key --listen 127.0.0.1:${port[o]} --join 127.0.0.1:${port[p]} \
        --mount "$work/o" --name o >>o.log 2>&1 &
    pid[o]=$!
    soon is_ready o
}

back_up() {
    { cat shared; head -c 2M /dev/urandom; } >content
    local name
    name=$(backup store $1 --json <content | jq -r .snapshot)
    mv content stored/$name
}
copy_on() { echo $1.data/backup/node/$2; }
# `p` is always a holder, because it writes the backups. Its manifests can miss a mark that has lasted
# only for the short `grace`, so the snapshot must also be in the catalog.
kept() {
    { grep -L '"going"' $(copy_on p $1)/manifests/*@* || :; } | sed 's|.*/||; s/@.*//' | sort -u |
        comm -12 - <(backup list $1 --json | jq -r '.[].snapshot' | sort)
}

# Judges the copy $2 of node $1 in directory $3, if it is `ok` and unchanged while it is read.
judge() {
    is_ok $1 $2 || { echo "$1 is $(state $1 $2) on $2"; return; }
    rm -rf alone
    local before=$(files $3)
    cp -a $3/. alone 2>/dev/null || return 0
    catch_up_all
    [ "$(files $3)" = "$before" ] && is_ok $1 $2 || return 0
    echo "judging $1 on $2"

    # Each start of restic derives a key, so equal copies are read once.
    local mark=judged/$({ echo "$before"; kept $1; } | md5sum | cut -c -32)
    if [ ! -e $mark ]; then
        [ -n "$(kept $1)" ] || fail "$1 has no manifests"
        for name in $(kept $1); do
            stock $1 alone dump ${name##*-} /backup | cmp - stored/$name || fail "$1@$name on $2"
        done
        touch $mark
    fi
    if [ $2 = $KEEPFS_BUCKET ]; then
        stock $1 alone check || fail "$1 in the bucket"
        touch judged/bucket
    fi
}
play() {
    echo "step: $*"
    step_"$@" >>steps.log 2>&1
    for node in web vault; do back_up $node; done

    for node in web vault; do
        soon is_ok $node $KEEPFS_BUCKET
        catch_up_all
        for host in "${!pid[@]}"; do judge $node $host $(copy_on $host $node); done
        judge $node $KEEPFS_BUCKET "$(in_bucket $node)"
    done
    never prints '"bad"' backup list --json
}

for step in 'fill h' prune 'stop h' 'copies 2' replace 'host o'; do play $step; done
steps=('fill h' 'fill o' 'stop h' 'stop o' heal prune prune prune 'host h' 'host o' 'host p'
    copies 'copies 2' 'copies 3' replace)
for seed in $SEEDS; do
    echo "seed $seed"
    RANDOM=$seed
    chosen=()
    while ((${#chosen[@]} < STEPS)); do chosen+=("${steps[RANDOM % ${#steps[@]}]}"); done
    for step in "${chosen[@]}"; do play $step; done
done

# In the end, every replica catches up.
heal
play copies 3
for node in web vault; do
    for host in h o p; do soon is_ok $node $host; judge $node $host $(copy_on $host $node); done
done
test -e judged/bucket
