# A shell that executes a service after its last file delays no snapshot, however slow the daemon is.
. "$here/../backup/scenarios/common.sh"
mkdir -p $nodes/db/backup
point=$work/${pid[o]}.WriterUntracked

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
