# The records in a node respect its privacy, and outlast its quota.
nodes=o/backup/node
kill -INT "${pid[h]}"
wait "${pid[h]}"
rm -r h.data
mkdir src $nodes/own
echo data >src/file
token=$(keepfs token --at o.data --read /backup/node/own)
is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && ls "$1"; }
start
echo "full path=$work/src" >$nodes/own/strategy
keepfs backup run own --at o.data

: the alarm of a private node has no cause
chmod 700 $nodes/own
echo "full path=$work/src alarm=1s" >$nodes/own/strategy
soon grep 'own: the node is private' h/.keepfs/status
never grep 'good backup' h/.keepfs/status.json
chmod 755 $nodes/own
soon grep 'own: .*no good backup' h/.keepfs/status

: a loss is critical although its text does not fit
keepfs limits $nodes/own --size 64KiB
never dd if=/dev/zero of=$nodes/own/notes bs=50 count=2000
rm o.data/backup/node/own/data/*/*
soon grep 'backup of own: no copy is intact.*(CRITICAL)' h/.keepfs/status
