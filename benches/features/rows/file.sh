# `keepfs file` and `keepfs status`, beside etcdctl.

row_and_cluster put etcd \
    keepfs 'keepfs file put $C $R/small/put <<<$u' 'is $u <$O/small/put' \
    etcd 'etcdctl put small/put $u' 'etcd_value small/put | is $u'
row_and_cluster put-blob etcd \
    keepfs 'keepfs file put $C $R/work/$u <blob' 'cmp blob $O/work/$u' \
    etcd 'etcdctl put $u <blob' 'etcd_value $u | is "$(<blob)"'
row put-wide-cluster wide \
    keepfs 'keepfs file put $C /wide/flat/put <<<$u' 'is $u <$O/wide/flat/put' \
    etcd 'etcdctl put wide/flat/put $u' 'etcd_value wide/flat/put | is $u'
row_and_cluster cat-wide wide \
    keepfs 'keepfs file cat $C $R/$KEY' 'cmp - $KEY' \
    etcd 'etcd_value $KEY' 'is "$(<$KEY)"'
row_and_cluster ls-wide wide \
    keepfs 'keepfs file ls $C $R/wide/flat' 'has_files wide' \
    etcd 'etcd_keys wide/' 'has_files wide'
row ls-root-cluster wide \
    keepfs 'keepfs file ls $C /' 'has 1 ^wide' \
    etcd 'etcd_keys small/' 'has 1 ^small/f'
row_and_cluster publish etcd \
    keepfs 'keepfs file publish $C conf $R/work/$u' is_published \
    etcd etcd_publish etcd_is_published
row_and_cluster rm-r etcd \
    keepfs 'publish && go && keepfs file rm -r $C $R/work/$u' '[ ! -e $O/work/$u ]' \
    etcd 'etcd_publish && go && etcdctl del --prefix $u/' 'is $(count_files conf)'
row_and_cluster status etcd \
    keepfs 'keepfs status ${C:-$M}' 'has 3 127.0.0.1:741' \
    etcd 'etcdctl endpoint status --cluster' 'has 3 127.0.0.1:230'
