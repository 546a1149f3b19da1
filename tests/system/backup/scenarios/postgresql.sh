# Helpers that run the steps of docs/guides/postgresql.md. The primary is on the observer `h`, and
# has the guide's settings and an empty table `orders` afterwards.
#
# Each host has its data directory in HOST.pg, and its server's socket in HOST.socket.
. "$here/../backup/scenarios/common.sh"
guide=$here/../../../docs/guides/postgresql.md
archive=$nodes/pg-wal/backup
bin=$(ls -dv /usr/lib/postgresql/*/bin | tail -n 1)

for directory in /dev/shm /etc/sudoers.d /usr/local/{bin,sbin}; do
    mount -t tmpfs -o mode=755 none $directory
done
chmod 1777 /dev/shm
ln -s "$work/bin/keepfs" /usr/local/bin
mkdir keep tools
install -d -o postgres faults

# Runs the script $3 as user $2 on host $1, whose mount is at $work/keep for it.
on() {
    [ -d $1.pg ] || install -d -o postgres -m 700 $1.pg $1.socket
    HOST=$1 PGDATA=$work/$1.pg PGHOST=$work/$1.socket PATH=$work/tools:$bin:$PATH TZ=UTC \
        unshare --mount sh -c 'mount --bind "$0" keep && exec "$@"' $1 \
        setpriv --reuid $2 --regid $2 --init-groups bash -eo pipefail -c "$3"
}
# Prints the guide's block that is marked as step $1, for the hosts of this cluster.
block() {
    sed -n "/^<!-- step: $1 -->/,/^\`\`\`\$/p" "$guide" | sed '1,2d; $d' |
        sed "s|/keep\\b|$work/keep|g; s|db1,db2|h,g|; s|host=db1|host=$work/h.socket|" |
        sed "s|2026-12-24 14:30:00|${target-}|" | grep ''
}
# Runs step $3 as user $2 on host $1. All daemons share this machine, so a restore names its own.
step() {
    local script
    script=$(block $3 | sed "s|^keepfs backup restore|& --at $work/keep|")
    on $1 $2 "$script" >>$1.pg.log 2>&1
}
sql() { on $1 postgres "psql -qAt -v ON_ERROR_STOP=1 -c \"$2\""; }
rows() { sql $1 'select id from orders order by id' | xargs; }
has_rows() { [ "$(rows $1)" = "$2" ]; }
is_primary() { [ "$(sql $1 'select pg_is_in_recovery()')" = f ]; }
# Adds row $2 on host $1 and ends its segment, whose name becomes `segment`.
insert() {
    sql $1 "insert into orders values ($2)"
    segment=$(sql $1 'select pg_walfile_name(pg_switch_wal())')
}
# Succeeds if host $1 has archived `segment`. A reload ends the archiver's pause after failures.
has_archived() {
    sql $1 'select pg_reload_conf()' >/dev/null
    [ -e $1.pg/pg_wal/archive_status/$segment.done ]
}
has_health() { [ "$(health $2)" = $1 ]; }
# Adds row $1 on `h`, and kills the copy of its segment halfway. Later copies fail at once, until
# faults/h.cp is removed.
interrupt_copy() {
    echo 'rm $fault; echo exit 1 >$fault; ulimit -c 0; ulimit -f 500' >faults/h.cp
    insert h $1
    soon has_health failed pg-wal
}
base_backup() {
    { echo "PGHOST=$work/$1.socket"; block crontab; } |
        on $1 root "unshare --mount bash '$here/../package/cron.sh' postgres" >>$1.pg.log 2>&1
}
# Kills the server of host $1, and all that it has started.
kill_server() {
    local all=$(grep -lsz "^PGDATA=$work/$1.pg$" /proc/[0-9]*/environ | cut -d / -f 3 || :)
    kill -9 $all $(pgrep -P "$(head -n 1 $1.pg/postmaster.pid)") 2>/dev/null || :
}

# The file faults/HOST.PROGRAM has a script that runs in place of that program on that host.
for program in cp mv; do
    printf '#!/bin/sh\nfault=%s\n[ ! -e $fault ] || . $fault\nexec /bin/%s "$@"\n' \
        "$work/faults/\$HOST.$program" $program >tools/$program
    chmod 755 tools/$program
done

step o root nodes
for script in archive_script restore_scripts base_script; do step h root $script; done

on h postgres 'initdb --no-sync --auth trust --wal-segsize 1' >>h.pg.log
cat >>h.pg/postgresql.conf <<END
fsync = off
listen_addresses = ''
shared_buffers = 8MB
shared_memory_type = mmap
END
# The socket's directory differs by host, so it is not among the settings of a base backup.
printf '#!/bin/sh\nexec %s/pg_ctl -o "-k $PGHOST" "$@"\n' "$bin" >tools/pg_ctl
chmod 755 tools/pg_ctl

on h postgres 'pg_ctl start' >>h.pg.log 2>&1
sql h 'create table orders (id int)'
step h postgres settings
