# A run begins in a new `backup` directory while the failure of the last one is being stored.
. "$here/../backup/scenarios/common.sh"
at=o
directory=$nodes/db/backup
point=$work/${pid[o]}.SnapshotWritten
mkdir -p $directory

touch "$point.pause"
never backup store db -- sh -c 'kill -KILL $PPID'
soon test -e "$point.paused"
rm -r $directory
mkdir $directory

backup store db -- sh -c "touch begun; until [ -e go ]; do sleep 0.05; done; echo 1 >$directory/f" &
rerun=$!
soon test -e begun
rm "$point.paused"
# The worker of the first run has ended when only that of the second is left.
has_one_worker() { (($(cat /proc/"${pid[o]}"/task/*/comm | grep -c keepfs-snapshot) <= 1)); }
soon has_one_worker
touch go

wait $rerun
holds $nodes/db/snapshots/latest/files/f 1
