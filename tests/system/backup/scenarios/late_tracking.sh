# A busy daemon can be late to look at the process that changes a name in a `backup` directory.
. "$here/../backup/scenarios/common.sh"
mkdir -p $nodes/db/backup
point=$work/${pid[o]}.WriterUntracked

# A shell that executes a service after its last file delays no snapshot.
touch "$point.pause"
setsid bash -c "echo 1 >$nodes/db/backup/a; exec sleep 600" &
service=$!
soon test -e "$point.paused"
# This gives the shell time to go on, if it has an answer.
sleep 0.5
rm "$point.paused"

soon test -e $nodes/db/snapshots/latest/files/a
equal "$(health db)" ok
kill $service

# The removal of a killed process does not hit a later file of that name.
exec 3>$nodes/db/backup/log
echo old >$nodes/db/backup/f
touch "$point.pause"
rm $nodes/db/backup/f 3>&- &
remover=$!
soon test -e "$point.paused"
kill -KILL $remover
wait $remover || :
echo new >$nodes/db/backup/t
mv $nodes/db/backup/{t,f}
rm "$point.paused"
sleep 0.5
holds $nodes/db/backup/f new

# A file whose creator was killed can be written again.
touch "$point.pause"
tee $nodes/db/backup/g </dev/null 3>&- &
creator=$!
soon test -e "$point.paused" -a -e h/backup/node/db/backup/g
kill -KILL $creator
wait $creator || :
echo again >$nodes/db/backup/g
rm "$point.paused"
