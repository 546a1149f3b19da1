# Unchanged backup programs run under `keepfs backup store`, and their restored files load.
. "$here/../backup/scenarios/stored_scripts.sh"
directories auto base lite
run() { keepfs backup store "$1" --at h -- "${@:2}" >>store.log 2>&1; }

bin=$(ls -dv /usr/lib/postgresql/*/bin | tail -n 1)
mount -t tmpfs none /dev/shm
install -d -o nobody /run/postgresql data
export PATH=$PATH:$bin PGUSER=postgres
as_server() { setpriv --reuid nobody "$@" >>postgres.log 2>&1; }
serve() { as_server pg_ctl start -w -D $1 -o "-F -p $2 -c shared_memory_type=mmap"; }
as_server initdb --no-sync -U postgres --wal-segsize 1 data
serve data 5432
createdb app
psql -q app -c 'create table orders as select generate_series(1, 100) as id'

# It makes its directories first, compresses each dump beside itself, and removes its logs.
mount -t tmpfs none /etc/default
echo 'BACKUPDIR=$KEEPFS_BACKUP_DIR DBNAMES=app' >/etc/default/autopostgresqlbackup
run auto autopostgresqlbackup
backup restore auto auto >/dev/null
dropdb app
zcat $(find auto/{daily,weekly} -name 'app_*.gz') | psql -q -v ON_ERROR_STOP=1 >/dev/null
equal "$(psql -At app -c 'select count(*) from orders')" 100

# It needs an empty directory, and writes about a thousand files from two processes.
run base pg_basebackup -c fast -D h/backup/node/base/backup
backup restore base base >/dev/null
pg_verifybackup -q base
chown -R nobody base
chmod 700 base
serve base 5433
equal "$(psql -At -p 5433 app -c 'select count(*) from orders')" 100

sqlite3 app.db 'pragma journal_mode=wal; create table t as select * from generate_series(1, 9000)' >/dev/null
run lite sqlite3 app.db '.backup h/backup/node/lite/backup/app.db'
backup restore lite lite >/dev/null
equal "$(sqlite3 lite/app.db 'pragma integrity_check; select count(*) from t' | xargs)" 'ok 9000'

for name in auto base lite; do
    equal "$name $(states $name)" "$name complete"
    soon has_health ok $name
done

as_server pg_ctl stop -D data
never run auto autopostgresqlbackup
never run base pg_basebackup -c fast -D h/backup/node/base/backup
for name in auto base; do soon has_health failed $name; done
