# A deleted node can be kept during the grace period, and is then gone from every disk.
. "$here/../backup/scenarios/common.sh"
mkdir src $nodes/{db,other,unused}
echo 1 >src/f
node files "full path=$work/src"
backup run files
for name in db db other; do cp src/f $nodes/$name/backup; done

fails_with 'keepfs backup delete' backup forget files@latest
fails_with 'there is no typo' backup delete typo
backup hold db@latest
fails_with 'is held' backup delete db
backup hold db@latest --release
backup delete unused
never test -e $nodes/unused

backup delete db --dry-run
never test -e $nodes/db/paused
backup delete db
backup status db
equal "$(backup restore db -)" 1
fails_with --undo backup resume db
backup delete db --undo
never prints forgotten backup list db

for name in db files other; do backup delete $name; done
fails_with 'is deleted' backup run files
cp src/f $nodes/other/backup
copies=$(for name in db files; do echo {h,o,p}.data/backup/node/$(readlink o.data/backup/node/$name); done)
ls -d $copies

# One replica is down when the node goes.
export KEEPFS_GRACE=2s
lose p
restart
lose o; launch o; soon is_ready o
for name in db files; do soon not test -e $nodes/$name; done
launch p
for copy in $copies; do soon not test -e $copy; done

soon not prints forgotten backup list other
equal "$(count other) $(ls $nodes)" '2 other'
never prints .deleted backup status
mkdir $nodes/db && cp src/f $nodes/db/backup
equal "$(count db)" 1
