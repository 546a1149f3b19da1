# A frozen replica delays no backup, and one disk has all that `close` has confirmed.
. "$here/../backup/scenarios/common.sh"
mkdir $nodes/{first,db}
echo dump >dump

kill -STOP "${pid[p]}"
soon not grep -qE '\sp\s' o/.keepfs/sessions
cp dump $nodes/first/backup
# A peer that was waited for would have run into a timeout of the connection.
soon grep 'p has no copy yet: .*the peer is too slow' o.log
kill -CONT "${pid[p]}"
soon is_ready p

cp dump $nodes/db/backup
holders=$(backup list db --json | jq -r '.[0].copies[]')
kill -9 "${pid[@]}"
for host in $holders; do
    keepfs recover --from $host.data --key key --tree none --json $host.new >report || :
    equal "$(jq '.nodes[] | select(.node == "db") | .snapshots' report)" 1
done
