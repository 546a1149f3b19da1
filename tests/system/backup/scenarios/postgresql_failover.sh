# The primary's host is lost while it archives a segment. The standby on the observer `g` completes
# the archive, and `o` recovers to a row that the standby has written.
. "$here/../backup/scenarios/postgresql.sh"
keepfs mount --state g.data "$(keepfs token --role mount --at o.data)" "$work/g" --name g >g.log 2>&1 &
pid[g]=$!
soon is_ready g

insert h 1
base_backup h
step g root standby_files
step g postgres standby

: both hosts archive each segment
insert h 2
for host in h g; do soon has_archived $host; done

: the primary is lost between the rename and the commit, before the standby has archived the segment
echo 'exit 1' >faults/g.cp
echo '/bin/mv "$@"; exec sleep 600' >faults/h.mv
insert h 3
soon test -e $archive/$segment
insert h 4
soon has_rows g '1 2 3 4'
kill_server h
lose h
rm faults/*

on g postgres 'pg_ctl promote' >>g.pg.log
insert g 5
# A target has whole seconds, and must lie between two rows.
target=$(date -ud '1 second' '+%F %T')
soon eval '[[ ! $(date -u "+%F %T") < $target ]]'
insert g 6
soon has_archived g

step o root recovery_files
step o postgres recovery
soon is_primary o
equal "$(rows o)" '1 2 3 4 5'
