# PostgreSQL's next attempt repairs a failed one, the clean-up leaves what a recovery needs, and an
# absent daemon stops a recovery.
. "$here/../backup/scenarios/postgresql.sh"
# Waits until `segment` is archived, and compares it with the original.
await_segment() {
    soon has_archived h
    backup restore pg-wal:/$segment - 2>>restore.log | cmp - h.pg/pg_wal/$segment
}

: the clean-up removes old segments, even if little is left
for old in {1..40}; do head -c 1M /dev/zero >h/backup/node/pg-wal/backup/old$old; done
echo old >h/backup/node/pg-wal/backup/old.history
touch -d '16 days ago' h/backup/node/pg-wal/backup/old*
touch -d '15 days ago' h/backup/node/pg-wal/backup/old1
echo >h/backup/node/pg-wal/commit
base_backup h
equal "$(cd $archive; echo old*)" 'old.history old1'
insert h 1
soon has_archived h
for node in pg-base pg-wal; do soon has_health ok $node; done

: a copy is interrupted
interrupt_copy 2
rm faults/h.cp
await_segment
soon has_health ok pg-wal

: the daemon crashes between the rename and the commit, and that attempt fails
echo "rm \$fault; /bin/mv \"\$@\"; $until_go; exit 1" >faults/h.mv
insert h 3
soon test -e $archive/$segment
crash
start
touch go
await_segment
soon has_health ok pg-wal

: a file with other contents does not replace an archived one
fails_with differ on h postgres "/usr/local/bin/archive-wal h.pg/PG_VERSION $segment"
cmp h/backup/node/pg-wal/backup/$segment h.pg/pg_wal/$segment
insert h 4
await_segment
kill_server h

: a recovery without a target stops while the daemon is away, and then reaches the last row
target=latest
step o root recovery_files
echo 'archive_mode = off' >>o.pg/postgresql.auto.conf
on o postgres 'touch $PGDATA/recovery.signal'
kill "${pid[o]}"
wait "${pid[o]}"
never eval "on o postgres 'pg_ctl start' >>o.pg.log 2>&1"
grep -q 'FATAL: .*could not restore file .* exit code 255' o.pg.log
test -e o.pg/recovery.signal

launch o
soon is_ready o
on o postgres 'pg_ctl start' >>o.pg.log 2>&1
soon is_primary o
equal "$(rows o)" '1 2 3 4'
