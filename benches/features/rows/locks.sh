# `keepfs lock`, `once` and `elect`, beside `etcdctl lock`.

# contend LOCKER...: four loops each add to a counter ten times, under one lock.
contend() {
    local pids=() pid add='read n <$0; echo $((n + 1)) 1<>$0'
    echo 0 >/run/counter
    for _ in 1 2 3 4; do
        (for _ in {1..10}; do "$@" sh -c "$add" /run/counter || exit; done) &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do wait "$pid" || return; done
}

# hand_over FIRST SECOND [SIGNAL]: times from the end of the first holder's command, or from a
# signal for that holder, until the second has started its command. Prints what that one says.
hand_over() {
    local first line
    mkfifo "$out".{end,up}
    exec 4<>"$out.end" 5<>"$out.up"
    $1 sh -c "echo first >$out.up; read x <$out.end" &
    first=$!
    read -rt 60 -u 5 || return

    $2 sh -c "echo second >$out.up; read x <$out.end" &
    sleep 1 "$pause"
    ! read -t 0 -u 5 || { echo 'both hold the lock'; return 1; }

    go
    if [ "${3-}" ]; then kill -s "$3" $first; else echo >&4; fi
    read -rt 60 -u 5 line && echo "$line"
}
is_handed_over() { has 1 ^second && echo >&4; }

row_and_cluster lock etcd \
    keepfs 'keepfs lock $C $R/small/lock echo $u' 'is $u' \
    etcd 'etcdctl lock lock echo $u' 'is $u'
row lock-wide-cluster wide \
    keepfs 'keepfs lock $C /wide/flat/lock echo $u' 'is $u' \
    etcd 'etcdctl lock wide/lock echo $u' 'is $u'
row_and_cluster lock-contended etcd \
    keepfs 'contend keepfs lock $C $R/small/lock --' 'is 40 </run/counter' \
    etcd 'contend etcdctl lock lock --' 'is 40 </run/counter'
row_and_cluster once etcd \
    keepfs 'keepfs once $C --per month $u echo $u' 'is $u && [ -s $O/once/$u ]' \
    etcd 'etcdctl lock once echo $u' 'is $u'
row_and_cluster elect etcd \
    keepfs 'hand_over "keepfs elect ${C:---at $O} $u --" "keepfs elect $C $u --"' is_handed_over \
    etcd 'hand_over "etcdctl lock $u --" "etcdctl lock $u --"' is_handed_over

# etcdctl does not pass a signal on to its command, so that ends by itself.
row elect-terminate etcd \
    keepfs 'hand_over "keepfs elect --at $O $u --" "keepfs elect $u --" TERM' is_handed_over \
    etcd 'hand_over "etcdctl lock $u --" "etcdctl lock $u --"' is_handed_over
