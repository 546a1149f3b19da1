# The rules of atomic directories, one after the other.
mkdir o/d o/d/plain
soon keepfs role o/d --atomic
keepfs role o/d/plain --no-atomic
equal "$(for it in d d/plain; do keepfs role --json h/$it | jq .atomic; done | xargs)" 'true false'
fails_with 'not permitted' keepfs role o/backup --atomic
# Runs a command as another script would: this one sees its own drafts.
mkfifo asked answered
while :; do bash -c "$(<asked)" >answered 2>&1 || :; done &
outside() { echo "$*" >asked; cat answered; }
both() { equal "$(outside cat "h/d/$1"),$(outside cat "o/d/$1")" "$2,$2"; }

# A file that was opened before its directory became atomic is still written in place.
mkdir h/d/plain/turned
exec 3>h/d/plain/turned/f; echo early >&3
keepfs role h/d/plain/turned --atomic
echo late >&3; both plain/turned/f $'early\nlate'
exec 3>&-

# One change, in the same inode. The later close wins.
echo old >h/d/f
ln h/d/f h/d/link
setfattr -n user.note -v kept h/d/f
exec 3>h/d/f 4>o/d/f
echo first >&3; echo second >&4; echo more >&3
equal "$(cat h/d/f | xargs)" 'first more'
both f old
exec 4>&-; both f second
outside 'echo third >h/d/f'; both f third
exec 3>&-; both link $'first\nmore'
equal "$(attribute version o/d/f) $(getfattr --only-values -n user.note o/d/f)" '4 kept'
: >h/d/f; both f ''
{ echo 1; echo 2; } >h/d/one
{ echo 3; echo 4; } >h/d/one
equal "$(keepfs history --json o/d/one | jq -r .operation | xargs)" 'write create'
keepfs undo o/d/one; both one $'1\n2'
keepfs undo --to "$(($(attribute czxid o/d/one) - 1))" o/d/one; never test -e h/d/one

# A new name is reserved, and shared with those who do not insist on creating it.
exec 3>h/d/new; echo x >&3
for host in h o; do
    [[ $(outside cat $host/d/new) == *'No such file'* ]]
    equal "$(ls $host/d | grep -c new)" 0
    fails_with exists mkdir $host/d/new 3>&-
    never bash -Cc "echo y >$host/d/new" 3>&-
done
flock o/d/new true; both new ''
exec 3>&-; both new x
exec 3>h/d/gone; echo x >&3; rm h/d/gone; echo y >&3; exec 3>&-; never test -e o/d/gone

# What tells others of a file publishes it, and appends need no close.
exec 3>h/d/synced; echo 1 >&3; sync h/d/synced; both synced 1
echo 2 >&3; both synced $'1\n2'
exec 3>h/d/moved; echo 1 >&3; mv h/d/moved h/d/here; both here 1
exec 3>h/d/linked; echo 1 >&3; ln h/d/linked h/d/also; both also 1
for round in new existing; do
    exec 3>&- 3>h/d/pid; flock 3; echo $round >&3; both pid $round
    never flock -n o/d/pid true
done
exec 3>>h/d/log; echo 1 >&3; echo 2 >>o/d/log; both log $'1\n2'
exec 3>&-
for file in log shared_log; do
    { echo 1; seq 2 2 >>h/d/$file; echo 3 >>h/d/$file; } >h/d/$file; both $file "$(seq 3)"
done
mkdir h/d/doomed; sh -c 'echo 1; rm -r h/d/doomed' >h/d/doomed/f; never grep 'not saved' h.log

# What was written under a lock is published before the next holder reads.
mkdir h/lock/t
for way in "flock h/d/l sh -c 'echo \$n >&3'" "keepfs lock h/d/l -- sh -c 'echo \$n >&3'" \
    'exec 9>h/d/l; flock 9; echo $n >&3; flock -u 9' '{ flock 9; echo $n >&3; } 9>h/d/l' \
    'echo $$ >h/lock/t/me; echo $n >&3; rm h/lock/t/me'; do
    export n=$((${n-0} + 1))
    equal "$(bash -c "exec 3>h/d/f; $way; flock o/d/l cat o/d/f; :")" $n
done
exec 3>h/d/f; echo half >&3; flock h/d/l true; flock o/d/l true; both f $n
exec 3>&-
echo 0 >h/d/count
counters=()
for host in h o h o; do
    for _ in {1..10}; do flock $host/d/count sh -c 'n=$(cat $0); expr $n + 1 >$0' $host/d/count; done &
    counters+=($!)
done
wait "${counters[@]}"; both count 40

# Killed commands leave the old version. Exit codes and broken pipes do not count.
echo old >h/d/f
never dash -c 'sh -c "kill -9 \$\$" >h/d/f; exit $?'; both f old
never timeout 1 sh -c 'sh -c "echo half"; exec sleep 60' >h/d/f; both f old
mkfifo passed
pass_on() { read -r x; echo "$x"; echo >passed; cat; }
sh -c 'echo half; read x <passed; kill -9 $$' | pass_on >h/d/f || :
timeout 99 sh -c 'echo half; read x <passed; kill -ALRM $PPID; exec sleep 99' | pass_on >h/d/f || :
both f old
never grep -c none /dev/null >h/d/f; both f 0
{ yes | head -n 1 || :; } >h/d/f 2>&1; both f y

# Limits fail the write, and an unfinished file has its space reserved.
fails_with 'too large' sh -c 'seq 400000 >h/d/f'; both f y
mkdir o/d/small o/d/fenced
setfattr -n user.keepfs.quota -v bytes=100000 o/d/small
exec 3>h/d/small/a; seq 12000 >&3
fails_with quota sh -c 'seq 12000 >o/d/small/b'
exec 3>&-
seq 12001 >h/d/small/a
equal "$(ls o/d/small) $(wc -l <o/d/small/a)" 'a 12001'
echo old >h/d/fenced/f
keepfs role o/d/fenced --fence o/d/l
fails_with 'No locks' bash -c 'echo new >h/d/fenced/f'
flock h/d/l echo new >h/d/fenced/f; both fenced/f new

# Roles.
mkdir o/d/{queue,queue/.claimed,numbered,live}
keepfs role o/d/queue queue
keepfs role o/d/numbered sequential
keepfs role o/d/live ephemeral --bind process
exec 3>h/d/queue/job; echo 1 >&3; never cat o/d/queue/job
exec 3>h/d/numbered/n-; equal "$(cat o/d/queue/job)" 1
equal "$(keepfs create h/d/numbered/n- early)" h/d/numbered/n-0000000000
echo late >&3; exec 3>&-; both numbered/n-0000000001 late
bash -c '/bin/echo up >h/d/live/web; cat o/d/live/web >registered; :'
holds registered up; soon test ! -e o/d/live/web

# Ordinary programs and users.
git init -q h/d/repo; seq 9999 >h/d/repo/f
git -C h/d/repo add f
git -C h/d/repo -c user.name=a -c user.email=a@example.com commit -qm one
git clone -q o/d/repo o/d/clone; git -C h/d/clone fsck
for mode in delete truncate wal; do
    sqlite3 h/d/$mode.db "pragma journal_mode=$mode; create table t(n); insert into t values (7)"
    equal "$(sqlite3 o/d/$mode.db 'select n from t')" 7
done
cp /bin/echo h/d/program; equal "$(o/d/program runs)" runs
touch -d 2001-01-01 dated; cp -p dated h/d/f; equal "$(date -r o/d/f +%Y)" 2001
mv h/d/f taken; never test -e o/d/f
ln -s target f; echo >h/d/f; tar -c f | tar -xC h/d; equal "$(readlink o/d/f)" target
mkdir -m 1777 o/d/shared
setpriv --reuid 1000 --regid 1000 --clear-groups sh -c 'echo 1 >$0; echo 2 >$0' h/d/shared/f
equal "$(stat -c %u o/d/shared/f)" 1000; both shared/f 2
inode=$(stat -c %i o/d/here); seq 99999 | keepfs put h/d/here
equal "$(stat -c %i o/d/here) $(wc -l <o/d/here)" "$inode 99999"
python3 - <<'PY'
import mmap, os, subprocess
def sh(script): return subprocess.check_output(script, shell=True)

with open("h/d/own", "w+b", 0) as file:
    file.write(b"12345")
    assert os.stat("h/d/own").st_size == 5 and open("h/d/own").read() == "12345"
    file.truncate(4)
    assert file.seek(0, os.SEEK_END) == 4 and os.pread(file.fileno(), 9, 0) == b"1234"
    file.truncate(8)
    with mmap.mmap(file.fileno(), 8) as mapped:
        mapped[4:] = b"5678"
        mapped.flush()
assert sh("cat o/d/own") == b"12345678"

# A reader keeps the version whose size it has seen, with the writes in place to it.
with open("h/d/own", "rb", 0) as file:
    assert os.fstat(file.fileno()).st_size == 8
    sh("printf abc >o/d/own")
    assert os.fstat(file.fileno()).st_size == 8 and sh("stat -c %s h/d/own") == b"3\n"
    assert file.read(99) == b"12345678" and os.pread(file.fileno(), 1, 0) == b"a"
    sh("printf d >>o/d/own; printf XY 1<>o/d/own")
    assert os.pread(file.fileno(), 9, 1) == b"Ycd"
PY

# A restart keeps a reader's version. After a crash, it fails rather than mix two.
seq 3 >h/d/list
exec 3<h/d/list; read -r line <&3
seq 10 20 >o/d/list
restart 3<&-
read -r line <&3; equal "$line" 2
sh -c "echo half; touch written; $until_go" >h/d/list 3<&- & writer=$!
soon test -e written
crash; start 3<&-
fails_with Stale cat <&3
exec 3<&-
touch go; wait $writer || :
soon sh -c "keepfs status h | grep 'a new version of /d/list was not saved'"
both list "$(seq 10 20)"
echo again >h/d/list
soon sh -c "keepfs status h >status && ! grep 'not saved' status"

# Without a quorum, the write fails.
exec 3>h/d/list
cut_off
never echo lost >&3
signal_others CONT
exec 3>&-
soon is_ready h; soon is_ready o; both list again
