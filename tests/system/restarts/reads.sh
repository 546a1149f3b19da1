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

# An open file is current too.
exec 3<h/conf/app
equal "$(cat <&3)" second
kill -STOP "${pid[h]}"
echo more >>o/conf/app
cat <&3 >rest & reader=$!
sleep 0.5
kill -CONT "${pid[h]}"
wait $reader
holds rest more
exec 3<&-

# A reader of a whole file gets no tail of a version that has replaced it, but reads on after
# smaller changes.
for change in 'echo 2-one-two >$file:' 'echo two >>$file; printf 2 1<>$file:two'; do
    for file in o/counted h/counted; do
        echo 1-one >$file
        exec 3<h/counted
        equal "$(file=$file python3 -Sc 'import os, sys; os.read(3, 99); os.system(sys.argv[1])
print(os.read(3, 99).decode())' "${change%:*}")" "${change#*:}"
        exec 3<&-
    done
done

# Without contact a read waits and can be killed. `df` and the status answer.
mkdir o/atomic && keepfs role o/atomic --atomic >/dev/null
echo second | tee o/conf/app >o/atomic/app
send() { python3 -c 'import os, sys; os.sendfile(1, os.open(sys.argv[1], 0), 0, 99)' "$@"; }
says_offline() { grep -q 'is offline' h/.keepfs/status; }
restart --http 7100
equal "$(send h/conf/app)" second
mkdir h/backup/node/n && echo dump >h/backup/node/n/backup
echo code >o/conf/library
exec 4<h/conf/library
cut_off
ls h >listed & lister=$!
never timeout 1 cat h/new
df h >/dev/null
never says_offline
never test -s listed

# Offline, names come from the last tree, and contents go on waiting until a signal ends that.
wait $lister
says_offline
equal "$(stat -c %s h/conf/app)" 7

# A read into the page cache cannot wait, because a write would wait for its page. Programs that
# `sendfile` fails for go on with `read`. A file that was open before stays mappable.
fails_with 'Input/output error' send h/conf/app
fails_with 'Read-only' bash -c 'echo more >>h/conf/app'
equal "$(python3 -c 'import mmap; print(mmap.mmap(4, 0, prot=1)[:4].decode())')" code
exec 4<&-
python3 -c 'import shutil; shutil.copyfile("h/conf/app", "sent")' & readers=($!)
cat h/conf/app >waited & readers+=($!)
grep . h/atomic/app >waited.atomic & readers+=($!)
fails_with KeyboardInterrupt timeout -s INT 2 python3 -c 'open("h/conf/app").read()'
never timeout 1 cat h/conf/app
timeout 10 grep -q . h/backup/node/n/snapshots/*/manifest
fails_with 'this host is offline' keepfs file cat h/conf/app
fails_with 'Read-only' flock -n h/conf/app true
never test -s sent -o -s waited -o -s waited.atomic
grep -qx 'keepfs_is_offline 1' h/.keepfs/metrics
soon grep 'is offline: reads wait' h.log
curl -s http://127.0.0.1:7100/readyz | grep -q offline
signal_others CONT
soon grep "$work/h is current again" h.log
wait "${readers[@]}"
equal "$(cat sent waited waited.atomic | xargs)" 'second second second'
soon is_ready h
never grep 'is lost' h.log
never says_offline

restart -o offline=serve
cut_off
holds h/conf/app second
equal "$(keepfs file cat h/conf/app)" second
grep -q 'is offline: reads may be stale' h/.keepfs/status
signal_others CONT
soon is_ready h

# With offline=fail, names fail too.
restart -o offline=fail
exec 3<h/conf/app
cut_off
fails_with 'Host is down' cat h/conf/app
fails_with 'Host is down' ls h
equal "$(timeout 1 cat <&3 || echo $?)" 124
signal_others CONT
equal "$(cat <&3)" second

restart -o relaxed
cut_off
equal "$(timeout 8 cat h/conf/app)" second
signal_others CONT
