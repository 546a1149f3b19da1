# The setting for the first commands of the guides: see guides.rs.
set -x -o pipefail
trap 'kill $(jobs -p) || true; wait' EXIT
# In this zone it is noon, so the date stays the same.
export TZ=NOON$(($(date -u +%-H) - 12))
export KEEPFS_MOUNT=$PWD/k/a KEEPFS_TREE_BACKUP=0s

start() {
    : > said
    "$keepfs" "$@" > said &
    until grep -qx ready said; do kill -0 $!; sleep 0.05; done
}
# A reader has several hosts and terminals.
keepfs() {
    case $1 in
        playground) start "$@" ;;
        mount)
            start "$@" --name web7 --state state
            until test "$2" != --backups || test -e observer/backup/.orders/web7@*; do
                sleep 0.05
            done ;;
        token) (umask 077; "$keepfs" "$@" --at k/a > etc/keepfs.token) ;;
        *) "$keepfs" "$@" ;;
    esac
}
zkCli.sh() { $java:/usr/share/java/commons-cli.jar org.apache.zookeeper.ZooKeeperMain "$@"; }
psql() { cat > "database-$1"; }

mkdir -p etc srv/app
echo setting > etc/file
echo code > srv/app/file
printf '#!/bin/sh\necho $KEEPFS_LOCK >> ran\n' | tee deploy > report
chmod +x deploy report

guide zookeeper
grep hello k/c/zk/greeting

guide configuration
guide history
grep workers k/b/config/app.conf

guide locks-and-jobs
test "$(grep -c lck ran)" = 3

guide backup
guide backup-storage
grep since k/b/backup/node/a/hold

mkdir k/a/backup/node/db{1,2}
keepfs backup schedule srv
keepfs backup run a
keepfs backup store db1 -- echo rows
printf 'full name=%s command="echo %s"\n' app rows roles users > k/a/backup/node/db2/strategy
keepfs backup run db2
guide restore
test "$(cat srv/back/file "srv/all$PWD/etc/file" database-* | xargs)" = 'code setting rows users'

KEEPFS_MOUNT=$PWD/observer
guide observers
grep workers observer/config/app.conf
kill $!
wait $!

guide observer-backups
keepfs backup restore "web7:$PWD/srv/app/file" - | grep code
kill $!
wait $!
