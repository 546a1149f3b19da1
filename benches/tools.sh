#!/bin/bash
# Times everyday tools on three replicas of keepfs, beside a GlusterFS volume with three replicas.
#
# Usage: benches/tools.sh KEEPFS [EARLIER_KEEPFS]
#
# Needs root, glusterfs-server, git, jq and rsync. Everything runs in namespaces of its own, with its
# data in $TMPDIR. After one round to warm up, the systems take turns in $ROUNDS rounds. $ROWS selects
# workloads. Prints the median times in milliseconds, the median of each round's ratios, and the
# commits in the plain directory.
set -euo pipefail
export KEEPFS_NOTIFY=off
if [ $$ != 1 ]; then
    work=$(mktemp -d)
    trap 'chattr -i "$work"/*.k/? 2>/dev/null || :; rm -rf --one-file-system "$work"' EXIT
    ln -s "$(realpath "${1:?usage: $0 KEEPFS [EARLIER_KEEPFS]}")" "$work/plain.bin"
    [ $# = 1 ] || ln -s "$(realpath "$2")" "$work/earlier.bin"
    unshare --net --uts --pid --kill-child --mount-proc --wd "$work" bash "$(realpath "$0")"
    exit
fi
export LC_ALL=C

# The writer's and another host's view of each system's directory.
declare -A here there

start_gluster() {
    # GlusterFS refuses bricks on a loopback address.
    ip address add 192.0.2.1/32 dev lo
    hostname bricks
    printf '127.0.0.1 localhost\n192.0.2.1 bricks\n' >hosts
    mount --bind hosts /etc/hosts

    glusterd
    gluster --mode=script volume create v replica 3 "bricks:$PWD/brick"{1..3} force
    gluster volume start v
    for client in g1 g2; do mkdir $client; mount -t glusterfs bricks:/v $client; done
    here[gluster]=g1 there[gluster]=g2
}

# The writer uses a follower.
start_keepfs() {
    "./$1.bin" playground "$1.k" >"$1.log" 2>&1 &
    until grep -qs ^ready "$1.log"; do kill -0 $!; sleep 0.2; done

    here[$1]=$1.k/a there[$1]=$1.k/c
    [ "$(jq -r .leader "$1.k/a/.keepfs/status.json")" != a ] || here[$1]=$1.k/b
}

make_inputs() {
    mkdir -p src/{1..20}
    for file in src/{1..20}/{1..25}; do seq -f "$file.%g = value" $((${file##*/} * 4)) >"$file"; done
    seq -f 'allow 10.0.0.%g;' 30000 >list
    tar -C src -cf src.tar .

    cp -r src repo
    git -C repo init -q
    git -C repo add .
    git -C repo -c user.name=bench -c user.email=bench@example.com commit -qm files
    git -C repo gc -q
}

untar_500() { mkdir "$1/t"; tar -C "$1/t" -xf src.tar; }
grep_500_elsewhere() { [ "$(grep -rl value "$2/t" | wc -l)" = 500 ]; }
sed_100() { sed -i s/value/other/ "$1"/t/[1-4]/*; }
rm_500() { rm -r "$1/t"; }
rsync_500() { rsync -a src/ "$1/r"; }
publish_500() { ./plain.bin publish src "$1/p" >/dev/null; }
clone_500() { git clone -q repo "$1/g"; }
awk_600k() { awk 1 list >"$1/list"; }
lines_500() { for n in {1..500}; do echo "host$n"; done >"$1/hosts"; }
echo_200() { for n in {1..200}; do echo "$n" >"$1/n"; done; }
cat_200() { for n in {1..200}; do cat "$2/hosts"; done >/dev/null; }
rows=${ROWS:-untar_500 grep_500_elsewhere sed_100 rm_500 rsync_500 publish_500 clone_500 awk_600k
    lines_500 echo_200 cat_200}

commits() { jq .applied "${here[plain]}/.keepfs/status.json"; }

run_round() {
    for system in "${!here[@]}"; do mkdir "${here[$system]}/$1"; done

    for row in $rows; do
        for system in $(shuf -e "${!here[@]}"); do
            [[ $row != publish_500 || $system =~ plain|atomic ]] || continue
            # keepfs would wait for the data that GlusterFS has left unsynced.
            sync -f .
            local before=$(commits)
            local start=${EPOCHREALTIME/./}
            $row "${here[$system]}/$1" "${there[$system]}/$1"
            (($1 == 0)) || echo "$((${EPOCHREALTIME/./} - start))e-3" >>"$row.$system"
            (($1 == 0)) || echo $(($(commits) - before)) >>"$row.$system.commits"
        done
    done
}

median() { sort -g | awk -v f="$1" '{ v[NR] = $1 } END { if (NR) printf f, v[int((NR + 1) / 2)] }'; }
time_of() { [ ! -e "$1" ] || median %.0f <"$1"; }
ratio() { [[ ! -e $1 || ! -e $2 ]] || paste "$1" "$2" | awk '{ print $1 / $2 }' | median %.2f; }

ip link set lo up
for private in /run /var/lib/glusterd /var/log/glusterfs; do mount -m -t tmpfs none $private; done
start_gluster >/dev/null
for binary in *.bin; do start_keepfs "${binary%.bin}"; done
here[atomic]=${here[plain]}/atomic there[atomic]=${there[plain]}/atomic
mkdir "${here[atomic]}"
./plain.bin role "${here[atomic]}" --atomic

make_inputs
for round in $(seq 0 "${ROUNDS:-5}"); do run_round "$round"; done

echo '| Workload | Plain | Atomic | GlusterFS | GlusterFS/atomic | Plain/atomic | Earlier/plain |' \
    'Commits |'
echo '|---|---|---|---|---|---|---|---|'
for row in $rows; do
    echo "| $row | $(time_of "$row.plain") | $(time_of "$row.atomic") | $(time_of "$row.gluster")" \
        "| $(ratio "$row".{gluster,atomic}) | $(ratio "$row".{plain,atomic})" \
        "| $(ratio "$row".{earlier,plain}) | $(median %d <"$row.plain.commits") |"
done
echo "rsync/publish: $(ratio {rsync,publish}_500.plain)"
