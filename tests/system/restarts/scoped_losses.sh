# A host that may read only its own nodes reports their losses as the replicas do.
nodes=o/backup/node
mkdir h/backup/node/own
kill -INT "${pid[h]}"
wait "${pid[h]}"
rm -r h.data
mkdir $nodes/{idle,other}
token=$(keepfs token --at o.data --read /backup/node/idle --write /backup/node/own)
is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && ls "$1"; }
problems() { jq -c '[.problems[] | select(.message | test("of own"))]' "$1/.keepfs/status.json"; }
start
checks_as() {
    local code=0
    keepfs status --check "$work/h" >check.log || code=$?
    ((code == $1))
}

: a node that only gets streams has no status
seq 1000 >h/backup/node/own/backup
soon checks_as 0
rm o.data/backup/node/own/data/*/*
soon checks_as 2
grep 'own: no copy is intact' check.log
grep 'keepfs backup forget own@' check.log
never grep other check.log
equal "$(problems h)" "$(problems o)"

: a file that another user has put in its place is replaced
echo '{"replica":"gone","problems":[]}' >$nodes/own/forged
chown 1000 $nodes/own/forged
mv $nodes/own/{forged,.problems}
soon grep 'no copy is intact' h/backup/node/own/.problems
equal "$(stat -c %u $nodes/own/.problems)" 0

: a node without snapshots can still be removed
grep 'idle: no backup yet' o/.keepfs/status
rmdir $nodes/idle

: the record ends with the problem
keepfs backup delete own --at o.data
soon checks_as 0
test ! -e $nodes/own/.problems
