# Writes and locks from a script that uses no command of keepfs.

make_atomic() { mkdir "$M/atomic" && keepfs role "$M/atomic" --atomic; }

row echo 'etcd zookeeper' \
    keepfs 'sh -c "echo $u >$M/small/echo"' 'is $u <$O/small/echo' \
    etcd 'etcdctl put echo $u' 'etcd_value echo | is $u' \
    zookeeper 'zk set /key $u' 'zk get /key | has 1 ^$u'
row echo-atomic 'etcd atomic' \
    keepfs 'sh -c "echo $u >$M/atomic/echo"' 'is $u <$O/atomic/echo' \
    etcd 'etcdctl put echo $u' 'etcd_value echo | is $u'
row flock etcd \
    keepfs 'flock $M/small/lock echo $u' 'is $u' \
    etcd 'etcdctl lock lock echo $u' 'is $u'
