# Only files leave a `backup` directory with a snapshot. Directories stay for their script.
. "$here/../backup/scenarios/nights.sh"
directories 'daily 7' ends commits empty remade service shared
is_empty() { [ -z "$(ls -A $nodes/$1/backup)" ]; }
set_clock 1 2

cron ends 'timeout 60 mkdir -p d/e; dump 1 >d/e/a; pause; cd d/e; test ! -e a && dump 1 >b' \
    commits 'mkdir d; dump 1 >d/a; pause; echo >../commit && ! test -e d && dump 1 >gone' \
    empty 'dump 1 >a' remade 'dump 1 >a'
soon is_empty ends
equal "$(restored ends)" 'd/e/a=1 d/e/b=1'
equal "$(restored commits)" 'd/a=1 gone=1'
is_ok ends commits empty remade

# Directories alone are no backup. They name no job, so the next good snapshot ends that failure.
cron empty 'mkdir -p d/e'
soon is_empty empty
fails_with 'only directories' backup status empty
equal "$(restored empty)" a=1
cron empty 'dump 1 >b'
is_ok empty
fails_with 'Input/output error' bash -c "mkdir $nodes/empty/backup/d; echo >$nodes/empty/commit"

rm -r $nodes/remade/backup
fails_with '`backup` directory is missing' backup status remade
soon prints '`backup` directory is missing' keepfs status o
equal "$(restored remade)" a=1
mkdir $nodes/remade/backup
is_ok remade

# A strategy takes a node over.
rmdir $nodes/commits/backup
echo "full path=$work/local" >$nodes/commits/strategy
mkdir local && dump 1 >local/a
backup run commits >/dev/null
is_ok commits

# A service that its start script leaves behind delays no snapshot, whatever it writes.
setsid bash -c "mkdir $nodes/service/backup/d; dump 1 >$nodes/service/backup/d/a; exec sleep 600 >db" &
service=$!
soon test -e $nodes/service/snapshots/latest/files/d/a

# Its directory keeps no other host out, and that one does not remove it.
setsid bash -c "mkdir $nodes/shared/backup/d; dump 1 >$nodes/shared/backup/d/a; exec sleep 600" &
other=$!
setfattr -n user.keepfs-trust -v h $nodes/shared
soon test -e $nodes/shared/snapshots/latest/files/d/a -a ! -e h/backup/node/shared/backup/d/a
directory=h/backup/node/shared/backup setsid -w bash -ec 'dump 1 >$directory/b; pause'
equal "$(restored shared) $(ls $nodes/shared/backup)" 'b=1 d/a=1 d'
kill $other
soon is_empty shared

set_clock 1 2 20
cron remade 'dump 1 >a'
test -d $nodes/service/backup/d
set_clock 1 2 45
soon is_empty service
kill $service
is_ok service shared
equal "$(count service)" 1
soon sh -c "! grep -q keepfs-delivery /proc/${pid[o]}/task/*/comm"
