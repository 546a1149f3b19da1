# The states of a backup node that need an operator.
. "$here/remedies.sh"
nodes=o/backup/node
mkdir src other
echo data | tee src/file >other/file

: no first backup, under a name that needs quotes
mkdir "$nodes/it's" $nodes/web
echo "full path=$work/src" | tee "$nodes/it's/strategy" >$nodes/web/strategy
soon keepfs backup run web
soon checks_as 1 "it's: no backup yet" "$work/o"
soon not checks_as 1 'of web|give it a task' "$work/o"
cure 'keepfs backup run'

: a source is missing
mv src moved
never keepfs backup run web
problem 1 'web: .*src.*No such file'
mv moved src
cure 'keepfs backup run'

: a source is dropped
echo "full path=$work/other" >$nodes/web/strategy
keepfs backup run web
problem 1 'no task saves .*src'
cure 'keepfs backup accept'

: a drill fails, and the cause is as private as its node
mkdir $nodes/db
echo "full command='echo rows' check='cat | grep -f $work/secret'" >$nodes/db/strategy
keepfs backup run db
never keepfs backup drill db
problem 1 'db: .*secret'
chmod 700 $nodes/db
problem 1 'db: the node is private'
# The status shows the old cause too, until the coordinator has written its last list.
soon grep 'db: the node is private' o/backup/.unhealthy
never grep secret o/.keepfs/status.json o/backup/.{advice,unhealthy}
echo rows >secret
cure 'keepfs backup drill'

: a key on one host
mkdir $nodes/own
echo "full path=$work/src key=host" >$nodes/own/strategy
keepfs backup run own
problem 1 'own: only its host has the key'
cure 'keepfs backup key recovery-key'

: a check covers one node, and what its next run would refuse
never sh -c "echo 'increment backup' >o/backup/strategy/increment"
soon not keepfs backup check
fails_with 'that text was refused' keepfs backup check
keepfs backup check web
echo "increment path=$work/other" >>$nodes/web/strategy
fails_with 'strategy/increment, line 1' keepfs backup check web
echo "full path=$work/other key=host" >$nodes/web/strategy
fails_with 'cannot apply `key = host`' keepfs backup check web
echo "full path=$work/other" >$nodes/web/strategy

: a node that nobody needs
mkdir $nodes/spare
problem 1 'spare: no backup yet'
cure 'keepfs backup delete'
keepfs backup delete own
keepfs backup status own | grep 'is deleted'

: a host dies, and its successor is blank
mkdir p/backup/node/far
echo "full path=$work/src" >$nodes/far/strategy
keepfs backup run far
kill -INT "${pid[p]}"
wait "${pid[p]}"
problem 1 'far: its host p is unavailable'
apply 'keepfs member replace'
rm -r p.data
launch p
problem 1 'far: held'
cure 'keepfs backup resume'
