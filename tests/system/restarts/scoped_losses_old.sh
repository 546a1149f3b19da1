# The replica returns to the last release, which keeps no records in the nodes.
nodes=o/backup/node
kill -INT "${pid[h]}"
wait "${pid[h]}"
rm -r h.data
mkdir src $nodes/own
echo data >src/file
token=$(keepfs token --at o.data --read /backup/node/own)
is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && ls "$1"; }
start
has_verdict() { jq -e ".verdict == \"$1\"" h/.keepfs/status.json; }

echo "full path=$work/src" >$nodes/own/strategy
keepfs backup run own --at o.data
mv src away
never keepfs backup run own --at o.data
soon grep 'No such file' h/backup/node/own/.problems
soon has_verdict warning

kill "${pid[o]}"
wait "${pid[o]}"
RELEASE=$OLD launch o
soon is_ready o
mv away src
soon keepfs backup run own --at o.data
soon has_verdict ok

rm o.data/backup/node/own/data/*/*
soon grep 'own: no copy is intact (CRITICAL)' h/.keepfs/status
