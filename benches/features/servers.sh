# Starts three servers of keepfs, etcd and ZooKeeper. Every client uses a follower.

# The servers whose CPU time counts for a side.
declare -A pids_of

# serve NAME NUMBER MEMBERS: starts a replica, with the mount k/NAME.
serve() {
    mkdir -p "k/$1"
    KEEPFS_RESTIC_LISTEN=800$2 keepfs serve --name "$1" --data "$W/data-$1" --key "$W/key" \
        --mount "$W/k/$1" --listen "127.0.0.1:741$2" --http "127.0.0.1:748$2" --bootstrap "$3" &
    pids_of[keepfs]+=" $!"
}

is_ready() {
    holds '.quorum and .session and (.level as $l | all(.members[]; .level == $l))' \
        <"k/$1/.keepfs/status.json"
}

# $M is a follower's mount, $N its backup nodes and $HTTP its address. $O is the other follower's
# mount, and $CLUSTER has the options for a host without one.
make_cluster() {
    local members=a=127.0.0.1:7411,b=127.0.0.1:7412,c=127.0.0.1:7413 hosts=(- a b c)
    local n leader followers=()
    keepfs key --output key || return
    for n in 1 2 3; do serve "${hosts[n]}" $n $members; done
    for n in 1 2 3; do retry is_ready "${hosts[n]}" || return; done

    leader=$(jq -r .leader k/a/.keepfs/status.json)
    for n in 1 2 3; do [ "${hosts[n]}" = "$leader" ] || followers+=("$n"); done
    n=${followers[0]}
    M=$W/k/${hosts[n]} O=$W/k/${hosts[followers[1]]}
    N=$M/backup/node HTTP=http://127.0.0.1:748$n
    CLUSTER="--cluster 127.0.0.1:741$n --state $W/client"
    export KEEPFS_MOUNT=$M

    mkdir "$M"/{small,work} && echo x >"$M/small/f" &&
        AUTH="Authorization: Bearer $(keepfs console login --role admin --token)" &&
        keepfs file ls --cluster "$(keepfs token --role observer --json | jq -r .token)" \
            --state "$W/client" --name client /
}

# Starts a new cluster, with the mount k/r, on a data directory that a row has made.
serve_restored() {
    rm -rf data-r && mv "$1" data-r && serve r 5 r=127.0.0.1:7415 && retry is_ready r
}

make_etcd() {
    local members=1=http://127.0.0.1:2401,2=http://127.0.0.1:2402,3=http://127.0.0.1:2403 n
    for n in 1 2 3; do
        etcd --name $n --data-dir etcd$n --initial-cluster $members --max-txn-ops 2000 \
            --{listen,initial-advertise}-peer-urls=http://127.0.0.1:240$n \
            --{listen,advertise}-client-urls=http://127.0.0.1:230$n &
        pids_of[etcd]+=" $!"
    done

    export ETCDCTL_ENDPOINTS=127.0.0.1:2301
    retry etcdctl put small/f x || return
    etcdctl endpoint status -w json | holds '.[0].Status | .leader != .header.member_id' ||
        ETCDCTL_ENDPOINTS=127.0.0.1:2302
}

make_zookeeper() {
    local n
    for n in 1 2 3; do
        mkdir zk$n
        echo $n >zk$n/myid
        printf '%s\n' dataDir=zk$n clientPort=218$n initLimit=10 syncLimit=5 tickTime=2000 \
            admin.enableServer=false server.{1=127.0.0.1:2881:3881,2=127.0.0.1:2882:3882} \
            server.3=127.0.0.1:2883:3883 >zk$n.cfg
        java -cp /usr/share/java/zookeeper.jar org.apache.zookeeper.server.quorum.QuorumPeerMain \
            zk$n.cfg &
        pids_of[zookeeper]+=" $!"
    done

    retry zk create /key 0
}

# Of equal logs, that with the lowest id does not win an election.
zk() { zkCli.sh -server 127.0.0.1:2181 "$@"; }
