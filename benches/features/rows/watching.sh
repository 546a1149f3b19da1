# `keepfs wait`, `watch` and `watchers`, beside `etcdctl watch`, and inotify beside the local disk.

readonly WATCHERS=$(scaled 20)

# delay TRIGGER LINES WAITER...: times from TRIGGER until WAITER has printed LINES lines, or has
# ended with success. Prints those lines.
delay() {
    local waiter line n
    mkfifo "$out.lines"
    "${@:3}" >"$out.lines" &
    waiter=$!
    exec 4<"$out.lines"
    sleep 1 "$pause"
    ! read -t 0 -u 4 || { echo 'the waiter did not wait'; return 1; }

    go
    $1 || return
    for ((n = 0; n < $2; n++)); do
        read -rt 60 -u 4 line || { (($? < 128)) && wait $waiter; return; }
        echo "$line"
    done
}

# Each makes one change without starting a process.
announce() { : >"$M/small/$u"; }
etcd_announce() {
    exec 5<>"/dev/tcp/${ETCDCTL_ENDPOINTS/://}"
    printf '%s\r\n' 'POST /v3/kv/put HTTP/1.0' 'Content-Length: 17' '' '{"key": "eA=="}' >&5
}
etcd_delay=(etcd 'delay etcd_announce 1 etcdctl watch x' 'is PUT')

# inotify_delay DIR SAME_DIR: writes a file in the first, and watches the second.
inotify_delay() {
    local file=$1/f
    mkdir "$1" && delay write_file 1 inotifywait -q -e close_write "$2"
}
write_file() { echo x >"$file"; }

# Each watcher copies a value to a file of its own. Those of etcd then report in a key.
start_watchers() {
    local n
    mkdir "$out" "$M/work/$u" && echo old >"$M/work/$u/f" || return
    for ((n = 0; n < WATCHERS; n++)); do
        keepfs watch --initial "$O/work/$u/f" -- cp "$O/work/$u/f" "$out/$n" &
    done
    retry have_applied old && keepfs watchers --wait "$M/work/$u/f" >/dev/null
}
etcd_start_watchers() {
    local n revision
    mkdir "$out" && revision=$(etcdctl put "$u/f" old -w json | jq .header.revision) || return
    for ((n = 0; n < WATCHERS; n++)); do
        etcdctl watch --rev "$revision" "$u/f" -- \
            sh -c "echo \$ETCD_WATCH_VALUE >$out/$n && etcdctl put $u/done/$n ok" >/dev/null &
    done
    retry eval 'etcd_keys $u/done/ | has $WATCHERS done >/dev/null'
}
have_applied() { [ "$(grep -rl "$1" "$out" | wc -l)" = "$WATCHERS" ]; }
etcd_change() { etcdctl put "$u/f" new >/dev/null; }

row_and_cluster wait etcd \
    keepfs 'delay announce 1 keepfs wait $C $R2/small/$u' '[ -e $O/small/$u ]' "${etcd_delay[@]}"
row_and_cluster watch etcd \
    keepfs 'delay announce 1 keepfs watch $C $R2/small' 'has 1 $u' "${etcd_delay[@]}"
row inotify '' \
    keepfs 'inotify_delay $M/work/$u $O/work/$u' 'has 1 CLOSE_WRITE' \
    disk 'inotify_delay $out $out' 'has 1 CLOSE_WRITE'
row wait-wide-cluster wide \
    keepfs 'keepfs wait $C /wide/flat --entries 3 -w 60' \
        '! keepfs wait $C /wide/flat --entries 100000000 -w 1' \
    etcd 'etcd_keys --limit 3 wide/' 'has 3 ^wide/'
row_and_cluster watchers etcd \
    keepfs 'start_watchers && go && keepfs watchers $C $R/work/$u/f' 'has $WATCHERS "current +ok"' \
    etcd 'etcd_start_watchers && go && etcdctl get --prefix $u/done/' 'has $WATCHERS ^ok'
row_and_cluster watchers-wait etcd \
    keepfs 'start_watchers && go && keepfs file put $C $R/work/$u/f <<<new &&
        keepfs watchers --wait $C $R/work/$u/f' 'have_applied new' \
    etcd 'etcd_start_watchers &&
        delay etcd_change $((3 * WATCHERS)) etcdctl watch --prefix $u/done/' 'have_applied new'
