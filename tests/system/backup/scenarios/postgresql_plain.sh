# The archive works with `cp` alone, as the user `postgres`, also after the primary's host is lost.
. "$here/../backup/scenarios/postgresql.sh"
block plain >>h.pg/postgresql.auto.conf
rm /usr/local/bin/{archive,restore}-wal
on h postgres 'pg_ctl restart' >>h.pg.log 2>&1
base_backup h
insert h 1
soon has_archived h

: an interrupted copy stops the archive until its file is removed
interrupt_copy 2
rm faults/h.cp
failures() { grep -c "failed archive command.*$segment" h.pg.log; }
before=$(failures)
soon eval '! has_archived h && (($(failures) > before + 1))'
rm $archive/$segment
soon has_archived h

insert h 3
soon has_archived h
kill_server h
lose h

: another host recovers, and archives its new timeline
target=latest
step o root recovery_files
on o postgres 'touch $PGDATA/recovery.signal; pg_ctl start' >>o.pg.log 2>&1
soon is_primary o
equal "$(rows o)" '1 2 3'
insert o 4
soon has_archived o
backup restore pg-wal:/00000002.history - >/dev/null
