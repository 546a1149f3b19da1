# While there is no quorum, no session ends: not by its lease, and not by a restart.
export KEEPFS_LOST_LOCK=stop
restart
mkdir h/registry && keepfs role h/registry ephemeral && touch h/registry/me
flock h/job sh -c "echo \$\$ >job.pid; $until_go" & holder=$!
soon test -s job.pid
flock h/job true & waiter=$!
flock -F h/released sleep 300 & leaver=$!
soon queued /job 2
soon queued /released 1
fence=$(getfattr --only-values -n user.keepfs.token o/job)
exec 4>>h/idle 5>>h/busy

is_intact() {
    soon not is_paused "$(<job.pid)"
    equal "$(getfattr --only-values -n user.keepfs.token o/job)" "$fence"
    queued /job 2
    test -e o/registry/me
    echo line >&4
}

end_others
soon is_paused "$(<job.pid)"
soon grep "(flock) is stopped.* on /job .*likewise.* $(<job.pid) (sh)" h/.keepfs/status
soon grep 'is offline' h.log
fails_with 'is offline' keepfs doctor --at "$work/h"
fails_with '(flock) is stopped' keepfs doctor --at "$work/h"
keepfs locks h/job 2>&1 | grep 'may have passed on'
keepfs locks --at "$work/h" 2>&1 | grep 'may have passed on'
start_others
is_intact

# A write that cannot commit and an unlock are pending at a restart. Only that write may fail.
end_others
(echo line >&5) 2>/dev/null &
kill $leaver
sleep 0.2
stop
launch h --persistent-mount
start_others
is_intact
echo line >&5
soon flock -n o/released true

touch go
wait $holder
wait $waiter

# All daemons stay away until calls fail. Locks and open files outlast that too.
rm go job.pid
mkdir h/lock/q
for name in replaced kept mapped ranged; do echo old >h/$name; done
flock h/job sh -c "echo \$\$ >job.pid; $until_go" & holder=$!
(exec 9>>h/locked; flock 9; : >locked; eval "$until_go"; echo line >&9) & locker=$!
(exec 9>h/lock/q/me; : >ticket; eval "$until_go"; echo text >&9) & taker=$!
sleep 300 >h/kept & leaver=$!
python3 - <<'END' & mapper=$!
import fcntl, mmap, os, time
page = mmap.mmap(os.open("h/mapped", os.O_RDWR), 4)
ranged = os.open("h/ranged", os.O_RDWR)
fcntl.lockf(ranged, fcntl.LOCK_EX, 1)
whole, part = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ["h/whole", "h/part"])
fcntl.lockf(whole, fcntl.LOCK_EX, 1)
fcntl.lockf(part, fcntl.LOCK_EX, 1)
page[0:1] = b"O"
page.flush()
open("mapped", "w").close()
while not os.path.exists("failing"):
    time.sleep(0.1)
fcntl.lockf(whole, fcntl.LOCK_UN)
open("unlocked", "w").close()
fcntl.lockf(part, fcntl.LOCK_UN, 1)
while not os.path.exists("go"):
    time.sleep(0.1)
page[1:2] = b"L"
page.flush()
os.write(ranged, b"new")
END
soon ls job.pid locked ticket mapped
soon grep sleep /proc/$leaver/comm
exec 6>h/replaced 7>>h/kept 8<>h/unlinked
rm h/unlinked

end_others
stop
fails_with 'not connected' stat h/idle
kill $leaver && never wait $leaver
touch failing
soon test -e unlocked
launch h --persistent-mount 4>&- 5>&- 6>&- 7>&- 8>&-
start_others
grep -q 'taken over late' h.log
for lock in /job /locked /lock/q /ranged; do queued $lock 1; done
for lock in /whole /part; do soon queued $lock 0; done
for descriptor in 4 6 7 8; do echo new >&$descriptor; done

touch go
for process in $holder $locker $taker $mapper; do wait $process; done
equal "$(tail -qn 1 o/{idle,locked,ranged,mapped} /dev/fd/8 | xargs)" "new line new OLd new"
equal "$(cat o/{replaced,kept} | xargs)" "new old new"

# A ticket that is unlocked meanwhile passes on, although its descriptor stays open.
KEEPFS_LOST_LOCK=ignore KEEPFS_OP_TIMEOUT=3s restart
mkdir h/lock/left && exec 6>h/lock/left/me && flock 6
end_others
stop
fails_with 'not connected' stat h/idle
flock -u 6
KEEPFS_LOST_LOCK=ignore launch h --persistent-mount 4>&- 5>&- 6>&- 7>&- 8>&-
start_others
soon queued /lock/left 0
never grep 'is lost' h.log
