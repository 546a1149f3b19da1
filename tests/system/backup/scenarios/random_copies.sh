# Fills disks, stops replicas, prunes, and changes `host`, `copies`, the members and who has the
# bucket: with $FIXED first in a fixed order, and then $STEPS times for each of $SEEDS. Damage to one
# copy and a backup follow each step. Then each copy that is `ok` must give all snapshots alone, to a
# recovery and to stock restic. So must the bucket, unless the node's health says otherwise.
#
# Four replicas keep two or three copies. Only `p` has the key of `vault`. At most one of the others
# is full or stopped.
. "$here/../backup/scenarios/copies.sh"
. "$scenarios/judge_copies.sh"
give_disk() { mount -m -t tmpfs -o size=500M,mode=700 none $1.data/backup; }
join() {
    mkdir -m 700 $1.data
    give_disk $1
    keepfs serve --data $1.data --key key --listen 127.0.0.1:${port[$1]} \
        --join 127.0.0.1:${port[p]} --mount "$work/$1" --name $1 >>$1.log 2>&1 &
    pid[$1]=$!
    soon is_ready $1
}
for host in h o p; do end $host; give_disk $host; begin $host; done
port[q]=7004 members+=,q=127.0.0.1:7004
join q
mkdir -p stored/{web,vault}
head -c 2M /dev/urandom >shared
impaired= without_bucket=

configure() {
    echo "stream keep='last 99' ${1:+copies=$1}" >$nodes/web/strategy
    echo "stream keep='last 99' ${1:+copies=$1} key=host" >$nodes/vault/strategy
}
node web stream p
node vault stream p
configure

# Sets `picked` to one of the arguments. A subshell would not advance $RANDOM.
pick() { local all=("$@"); picked=${all[RANDOM % $#]}; }

heal() {
    for host in $without_bucket; do end $host; begin $host; done
    without_bucket=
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
# The newest snapshot stays, and at most one other. The owner may be away, or lack a snapshot.
step_prune() {
    for node in web vault; do
        pick $(kept $node | tail -n +2)
        for name in $(kept $node | sed "\$d; /$picked/d"); do
            backup forget $node@$name
            rm stored/$node/$name
        done
    done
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
    join o
}
# Only one replica keeps the bucket, if possible one that does not hold `web`.
step_one_uploader() {
    heal
    local uploader=q
    for host in h o; do [ "$(state web $host)" != elsewhere ] || uploader=$host; done
    without_bucket=$(printf '%s\n' h o p q | grep -vx $uploader)

    export -n KEEPFS_BUCKET
    for host in $without_bucket; do end $host; begin $host; done
    export KEEPFS_BUCKET
}

flip() {
    local middle=$(($(stat -c %s $1) / 2))
    dd if=$1 bs=1 skip=$middle count=1 status=none | tr '\0-\377' '\1-\377\0' |
        dd of=$1 bs=1 seek=$middle conv=notrunc,nocreat status=none
}
halve() { truncate -cs $(($(stat -c %s $1) / 2)) $1; }
# Succeeds if a running replica other than $2 has the file $3 of node $1 too.
has_twin() {
    local host
    for host in "${!pid[@]}"; do
        [ $host != $2 ] && cmp -s $(copy_of $1 $2)/$3 $(copy_of $1 $host)/$3 && return
    done
    false
}
# Prints each file of the copy $1 after its kind, which is the start of its path.
kinds_and_files() {
    { find $1/ -type f -not -path '*/aside/*' -printf '%P\n' 2>/dev/null || :; } | sort |
        sed -E 's,^(manifests/sealed|[^/]*).*,\1 &,'
}
# Applies the command $3 to files of node $1 on $2: to one of `each` kind, or of `one` kind ($4).
# It spares the last copy of any data.
damage() {
    local copy=$(copy_of $1 $2)
    local files=$(kinds_and_files $copy)
    local kinds=$(cut -d ' ' -f 1 <<<"$files" | sort -u)
    [ -n "$files" ] || return 0
    [ $4 = each ] || { pick $kinds; kinds=$picked; }

    for kind in $kinds; do
        pick $(sed -n "s,^$kind ,,p" <<<"$files")
        [[ $kind != @(data|index|snapshots|pending|needs) ]] || has_twin $1 $2 $picked || continue
        echo "$3 $copy/$picked"
        damaged[$1@$2]=
        # The replica may have just deleted the file.
        $3 $copy/$picked || :
    done
}

back_up() {
    { cat shared; head -c 2M /dev/urandom; } >content
    local name
    name=$(backup store $1 --json <content | jq -r .snapshot)
    mv content stored/$1/$name
}
judge_all() {
    if [ -z "$without_bucket" ]; then
        await_and_judge $1 $KEEPFS_BUCKET
    else
        soon eval "is_ok $1 $KEEPFS_BUCKET || prints 'health = failed' backup status --verbose $1"
        judge $1 $KEEPFS_BUCKET
    fi
    for host in "${!pid[@]}"; do judge $1 $host; done
}
# Plays the step $1. The other arguments are those of `damage` after the node.
play() {
    echo "step: $*"
    step_$1 >>steps.log
    for node in web vault; do damage $node "${@:2}" >>steps.log; done
    for node in web vault; do back_up $node; done

    catch_up_all
    for node in web vault; do judge_all $node; done
    never prints '"bad"' backup list --json
}

for node in web vault; do back_up $node; backup key password $node >$node.password; done
RANDOM=0
if [ -n "${FIXED-}" ]; then
    play 'fill h' p flip each
    play prune $KEEPFS_BUCKET flip each
    play 'stop h' o halve each
    play 'copies 2' $KEEPFS_BUCKET rm each
    play replace p rm each
    play one_uploader q flip each
fi

steps=('fill '{h,o,q} 'stop '{h,o,q} heal prune prune prune 'host '{h,o,p} copies 'copies '{2,3}
    replace one_uploader)
for seed in $SEEDS; do
    echo "seed $seed"
    RANDOM=$seed
    for _ in $(seq $STEPS); do
        pick "${steps[@]}"
        chosen=("$picked")
        for choices in "h o p q $KEEPFS_BUCKET" 'flip halve rm' 'each one one'; do
            pick $choices
            chosen+=($picked)
        done
        play "${chosen[@]}"
    done
done

# In the end, every replica catches up, and no damage remains.
heal
step_host o
configure 4
for node in web vault; do back_up $node; done
for node in web vault; do
    for holder in $KEEPFS_BUCKET h o p q; do await_and_judge $node $holder; done
done
