# Copies into `backup` directories take a bounded number of threads and descriptors.
. "$here/../backup/scenarios/common.sh"
all=h/backup/node
install -d -o 1001 $all/n
mkdir -p $all/db/backup
db_works() { echo "$1" >$all/db/backup/dump; echo >$all/db/commit; holds $all/db/snapshots/latest/files/dump "$1"; }

# Makes and removes a node's directory until that fails, and then keeps its files open.
cat >churn.py <<'END'
import os, signal, sys
directory, made = sys.argv[1], 0
signal.signal(signal.SIGUSR1, lambda *_: os.closerange(3, 1000))

try:
    while made < 200:
        os.mkdir(directory)
        os.open(directory + '/x', os.O_WRONLY | os.O_CREAT)
        os.unlink(directory + '/x')
        os.rmdir(directory)
        made += 1
except OSError as error:
    print(made, error.strerror, flush=True)

while True:
    signal.pause()
END
setpriv --reuid 1001 /usr/bin/python3 churn.py $all/n/backup >said &
user=$!
soon test -s said
holds said '64 Device or resource busy'
has_threads keepfs-snapshot 32
never has_threads keepfs-snapshot 0
db_works one

# A removed directory is done with when its files are closed, although its writer lives.
kill -USR1 $user
soon has_threads keepfs-snapshot 0
kill $user
as 1001 sh -c "echo own >$all/n/backup/x"
echo >$all/n/commit

# One that was moved away is no backup of the node that its new place resembles.
install -d -m 777 h/db
as 1001 sh -ec "exec 3>$all/n/backup/y; rm $all/n/backup/*; mv $all/n/backup h/db; mkdir h/db/backup/stays"
soon has_threads keepfs-snapshot 0
equal "$(count db) $(ls h/db/backup)" '1 stays'

# A daemon starts with any number of unfinished copies.
soon has_threads keepfs-snapshot 0
exec 3>$all/db/backup/dump
echo half >&3
spool=$(echo h.data/backup/spool/*)
crash
{ exec 3>&-; } 2>/dev/null || :
# The second form is that of release 0.1.9.
mkdir "$spool"/{900001..900500} "$spool"/{900501..901000}.1
start
# The thread of the one stream has that name too, until it has set its own.
has_threads keepfs-snapshot 33
soon has_threads keepfs-snapshot 0
soon not compgen -G "$spool/90*"
grep -q half $all/db/snapshots/*/files/dump
