#!/bin/bash
# Times the commands with which a script writes and locks, on three servers of each system.
#
# Usage: benches/commands.sh KEEPFS
#
# Needs root, etcd-server, etcd-client, jq and zookeeper. Everything runs in namespaces of its own,
# with its data in $TMPDIR. After three rounds to warm up, the commands take turns in $ROUNDS rounds.
# Prints their median times, with the start of the process.
set -euo pipefail
export KEEPFS_NOTIFY=off
if [ $$ != 1 ]; then
    work=$(mktemp -d)
    trap 'chattr -i "$work"/k/? 2>/dev/null || :; rm -rf --one-file-system "$work"' EXIT
    ln -s "$(realpath "${1:?usage: $0 KEEPFS}")" "$work/keepfs"
    unshare --net --pid --kill-child --mount-proc --wd "$work" bash "$(realpath "$0")"
    exit
fi
export LC_ALL=C PATH=$PWD:/usr/share/zookeeper/bin:$PATH
readonly WARM_UP=3

# Every client uses a follower.
start_keepfs() {
    keepfs playground k >keepfs.log 2>&1 &
    until grep -qs ^ready keepfs.log; do kill -0 $!; sleep 0.2; done

    mount=k/a
    [ "$(jq -r .leader k/a/.keepfs/status.json)" != a ] || mount=k/b
    mkdir $mount/atomic
    keepfs role $mount/atomic --atomic
}

start_etcd() {
    local members=1=http://127.0.0.1:2401,2=http://127.0.0.1:2402,3=http://127.0.0.1:2403
    for n in 1 2 3; do
        etcd --name $n --data-dir etcd$n --initial-cluster $members \
            --{listen,initial-advertise}-peer-urls=http://127.0.0.1:240$n \
            --{listen,advertise}-client-urls=http://127.0.0.1:230$n 2>etcd$n.log &
    done

    export ETCDCTL_ENDPOINTS=127.0.0.1:2301
    retry etcdctl put key 0
    etcdctl endpoint status -w json | jq -e '.[0].Status | .leader != .header.member_id' ||
        ETCDCTL_ENDPOINTS=127.0.0.1:2302
}

start_zookeeper() {
    for n in 1 2 3; do
        mkdir zk$n
        echo $n >zk$n/myid
        printf '%s\n' dataDir=zk$n clientPort=218$n initLimit=10 syncLimit=5 tickTime=2000 \
            admin.enableServer=false >zk$n.cfg
        for id in 1 2 3; do echo "server.$id=127.0.0.1:288$id:388$id"; done >>zk$n.cfg
        java -cp /usr/share/java/zookeeper.jar org.apache.zookeeper.server.quorum.QuorumPeerMain \
            zk$n.cfg >zk$n.log 2>&1 &
    done

    # Of equal logs, that with the lowest id does not win an election.
    retry zkCli.sh -server 127.0.0.1:2181 create /key 0
}

retry() {
    for _ in {1..30}; do "$@" 2>&1 && return; sleep 1; done
    echo "failed: $*" >&2
    return 1
}

ip link set lo up
{ start_keepfs; start_etcd; start_zookeeper; } >/dev/null

commands=(
    "sh -c 'echo x > $mount/f'"
    "sh -c 'echo x > $mount/atomic/f'"
    'etcdctl put key x'
    'zkCli.sh -server 127.0.0.1:2181 set /key x'
    "flock $mount/lck true"
    "keepfs lock $mount/lck true"
    'etcdctl lock lck true'
)
for round in $(seq $((WARM_UP + ${ROUNDS:-21}))); do
    for row in $(shuf -e "${!commands[@]}"); do
        # A script's commands are rarely back to back, and some costs only follow a pause.
        sleep 0.1
        start=${EPOCHREALTIME/./}
        eval "${commands[row]}" >output 2>&1 || { cat output >&2; exit 1; }
        ((round <= WARM_UP)) || echo $((${EPOCHREALTIME/./} - start)) >>"times.$row"
    done
done

printf '| Command | ms |\n|---|---|\n'
for row in "${!commands[@]}"; do
    median=$(sort -n "times.$row" | awk '{ v[NR] = $1 } END { print v[int((NR + 1) / 2)] / 1000 }')
    printf '| `%s` | %.1f |\n' "${commands[row]}" "$median"
done
