# A process that runs on with a broken lock changes nothing, and nobody else is hindered.
mkdir -m 777 o/d o/d/empty o/d/atomic checkout
keepfs role o/d/atomic --atomic >/dev/null
for file in o/d/{state,other,mapped,atomic/f} checkout/f; do echo old >$file; chmod 666 $file; done
echo 'import mmap; page = mmap.mmap(0, 0); page[0] = 88; page.flush()' >store.py
mkfifo -m 666 asked answered
as_user='setpriv --reuid 1000 --regid 1000 --clear-groups'

$as_user bash -c 'exec 7<>h/d/mapped 8>>h/d/other 9<h/d/state
    while read -r command <asked; do eval "$command" >/dev/null 2>&1; echo $? >answered; done' &
holder() { echo "$*" >asked; [ "$(<answered)" = 0 ]; }
lose() { holder flock 9; keepfs unlock --break o/d/state >/dev/null; sync h/d; }
everything() { find o/d -printf '%p %m %s %T@\n' | sort; }

holder 'echo new >h/d/state.new'
lose
before=$(everything)
for change in 'mv h/d/state.new h/d/state' 'echo x >>h/d/other' 'echo x >&8' 'rm h/d/other' \
    'touch h/d/new' 'mkdir h/d/new' 'rmdir h/d/empty' 'ln -s x h/d/new' 'chmod 600 h/d/state.new' \
    'truncate -s 0 h/d/other' 'echo x >h/d/other' 'echo x >h/d/atomic/f' \
    'sh -c "sh -c \"echo x >h/d/new\""' 'echo x | keepfs file put h/d/other' \
    'keepfs file publish checkout h/d/new' ': <>h/d/other' '/usr/bin/python3 store.py <&7'; do
    never holder "$change"
done
equal "$(everything)" "$before"
holder grep -x old h/d/other
$as_user touch h/d/of-another-process

: each way to give the lock up or to get it back ends that
holder flock -u 9
holder touch h/d/unlocked
holder '/usr/bin/python3 store.py <&7'
holds o/d/mapped Xld
lose
holder flock 9
holder touch h/d/locked
lose
holder 'exec 9<&-'
soon holder touch h/d/closed

: a daemon without a free descriptor takes no holder for another process
# A replica would lose its peers, and grant nothing.
if [ $kind = observer ]; then
    limit=$(prlimit --pid "${pid[h]}" --nofile --output SOFT --noheadings)
    holder 'exec 9<h/d/state'
    prlimit --pid "${pid[h]}" --nofile=3:
    holder flock 9
    prlimit --pid "${pid[h]}" --nofile=$((limit)):
    keepfs unlock --break o/d/state >/dev/null
    sync h/d
    never holder touch h/d/new
    holder 'exec 9<&-'
fi

: the pid of a locker that has exited can be used again
holder 'exec 9<h/d/state; flock 9 & echo $! >h/d/pid; wait $!'
keepfs unlock --break o/d/state >/dev/null
locker=$(<h/d/pid)
reuse() { echo $((locker - 1)) >/proc/sys/kernel/ns_last_pid; sh -c "[ \$\$ = $locker ] && : >h/d/reused"; }
soon reuse
holder 'exec 9<&-'

: so can that of an opener that has left the descriptor to its child
flock h/d/state sh -c 'echo $PPID >opener; sleep 300 & echo $! >child'
keepfs unlock --break o/d/state >/dev/null
sync h/d
locker=$(<opener)
soon reuse
restart
soon reuse
kill "$(<child)"

: a range that was unlocked is not lost with its session
restart --lost-lock ignore
python3 -c "if True:
    import fcntl, os
    child = os.fork()
    file = open('h/d/other' if child else 'h/d/state', 'r+')
    fcntl.lockf(file, fcntl.LOCK_EX, 1, 5)
    child and fcntl.lockf(file, fcntl.LOCK_UN, 1, 5)
    open('ready.%d' % bool(child), 'w')
    while not os.path.exists('resumed'): os.system('sleep 0.1')
    os.system('touch h/d/' + ('of-the-unlocked' if child else 'of-the-holder'))
    fcntl.lockf(file, fcntl.LOCK_UN, 1, 5)
    os.system('touch h/d/after.%d' % bool(child))
    child and os.wait()" 2>/dev/null & locker=$!
soon test -e ready.0 -a -e ready.1
session=$(jq .session h/.keepfs/status.json)
kill -STOP "${pid[h]}"
soon queued /d/state 0
kill -CONT "${pid[h]}"
soon jq -e ".session != null and .session != $session" h/.keepfs/status.json
touch resumed
wait $locker
test -e o/d/of-the-unlocked
never test -e o/d/of-the-holder
test -e o/d/after.0
