# After a scan of these 200,000 descriptors, the next one is about a minute away.
python3 -c 'import os, time
files = [open("/dev/null") for _ in range(1000)]
for _ in range(199):
    if os.fork() == 0: break
else: open("busy", "w")
time.sleep(600)' &
soon test -e busy

for step in 1 2 3; do
    mkdir o/wait$step o/watch$step
    keepfs wait -w 20 h/wait$step/done &
    waiter=$!
    soon grep -rs '^inotify' /proc/$waiter/fdinfo
    # It is now neither a new process nor a recent caller.
    for _ in {1..40}; do (: <h/.keepfs/status; exec sleep 600) & done
    echo yes >o/wait$step/done
    wait $waiter

    inotifywait -qq -t 20 -e create h/watch$step &
    soon grep -rs '^inotify' /proc/$!/fdinfo
    echo yes >o/watch$step/done
    wait $!
done

# A container's ticket ends with the process that it names: the writer, a child or a sibling.
mkdir h/lock/job
for taker in 'sh -c "echo \$\$ >$0; exec sleep 601"' 'sleep 601 & echo $! >$0' \
    'sleep 601 & (echo $! >$0)'; do
    unshare --pid --fork sh -c "$taker; wait; sleep 600" h/lock/job/me &
    soon test -s o/lock/job/me
    soon pkill -xf 'sleep 601'
    soon test ! -e o/lock/job/me
done
