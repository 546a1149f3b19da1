# Nothing that the kernel caches outlasts the read lease.
mkdir o/conf && touch o/flag o/conf/flag && echo v1 >o/conf/app
look() {
    local readers=()
    { ls h | grep -cx flag || :; } >root-list & readers+=($!)
    { ls h/conf | xargs; } >list & readers+=($!)
    { test -e h/flag && echo yes || echo no; } >flag & readers+=($!)
    { test -e h/new && echo yes || echo no; } >new & readers+=($!)
    stat -c %s h/conf/app >size & readers+=($!)
    cat h/conf/app >content & readers+=($!)
    "$@"
    wait "${readers[@]}"
    cat root-list list flag new size content | xargs
}
equal "$(look)" '1 app flag yes no 3 v1'
equal "$(look)" '1 app flag yes no 3 v1'

kill -STOP "${pid[h]}"
rm o/flag o/conf/flag && touch o/new && echo second >o/conf/app
equal "$(look eval 'sleep 0.5; kill -CONT ${pid[h]}')" '0 app no yes 7 second'

# Without contact a read waits and can be killed. `df` and the status answer.
says_offline() { grep -q 'is offline' h/.keepfs/status; }
restart --http 7100
cut_off
cat h/conf/app >waited & reader=$!
ls h >listed & lister=$!
never timeout 1 cat h/new
df h >/dev/null
never says_offline
never test -s waited -o -s listed

wait $reader $lister
holds waited second
says_offline
grep -qx 'keepfs_is_offline 1' h/.keepfs/metrics
soon grep 'is offline: reads may be stale' h.log
curl -s http://127.0.0.1:7100/readyz | grep -q offline
signal_others CONT
soon grep "$work/h is current again" h.log
soon is_ready h
never grep 'is lost' h.log
never says_offline

# With offline=fail, only the files that are open can be read.
restart -o offline=fail
exec 3<h/conf/app
cut_off
fails_with 'Host is down' cat h/conf/app
fails_with 'Host is down' ls h
equal "$(cat <&3)" second
signal_others CONT
soon holds h/conf/app second

restart -o relaxed
cut_off
equal "$(timeout 8 cat h/conf/app)" second
signal_others CONT
