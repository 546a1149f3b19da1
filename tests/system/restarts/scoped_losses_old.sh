# A replica of 0.1.7, which keeps no records in the nodes, comes to coordinate.
nodes=p/backup/node
mkdir src $nodes/own
echo data >src/file
echo "full path=$work/src" >$nodes/own/strategy
soon keepfs backup run own --at p.data

token=$(keepfs token --at o.data --read /backup/node/own)
keepfs mount "$token" "$work/g" --name g --state g.data 2>g.log &
soon test -e g/backup/node/own/status
says() { grep "$1" g/.keepfs/status; }
downgrade() {
    kill "${pid[$1]}"
    wait "${pid[$1]}"
    RELEASE=$OLD launch "$1"
    soon is_ready "$1"
}
downgrade o
downgrade p

: the writer of the records is down
mv src away
soon keepfs backup status own --at p.data
never keepfs backup run own --at p.data
soon says 'own: .*No such file'
crash
mv away src
soon is_ready p
soon keepfs backup run own --at p.data
soon not says 'backup of own'

rm [op].data/backup/node/own/data/*/*
soon says 'own: no copy is intact (CRITICAL)'
