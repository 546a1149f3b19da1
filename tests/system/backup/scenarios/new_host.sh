# The tasks of a reinstalled or recovered host are held until its files are back.
. "$here/../backup/scenarios/common.sh"
mkdir etc srv www
echo real | tee etc/f srv/f >www/f
restart --backups
node web "full path=$work/www" h
node app "full path=$work/etc path=$work/srv"
node idle "full path=$work/etc"
backup pause idle
soon backup run web
backup run app
backup run idle

# A restart is no new identity. A frozen host fails its node as soon as it is missing.
restart --backups
soon backup status web
kill -STOP "${pid[h]}"
soon prints 'is missing' keepfs status o
fails_with 'is unavailable' backup status web
kill -CONT "${pid[h]}"
soon backup status web

keepfs tree save before.tree --at o
kill -INT "${pid[h]}"; wait "${pid[h]}"
rm -r h.data o/backup/strategy/.observer-h
token=$(keepfs token --role mount --at o.data)
start --backups
soon prints 'its host is new' backup status web
keepfs tree restore before.tree $nodes/web --path /backup/node/web --delete
fails_with 'keepfs backup resume web' backup run web
prints 'are resumed' keepfs backup --at h restore "web:$work/www" --in-place
backup run web

# A new cluster saves its tree without waiting for an hour.
soon test -s $nodes/.keepfs-tree/.saved
kill -INT "${pid[h]}"; wait "${pid[h]}"
lose o
mv o.data old
echo blank | tee etc/f >srv/f
keepfs recover --from old --key key o.data >report
equal "$(tail -n 1 report)" "  keepfs init --data $work/o.data"

mount -t tmpfs none /etc
keepfs init --data "$work/o.data" --name o --listen 127.0.0.1:7002 --mount "$work/o"
keepfs serve >>o.log 2>&1 & pid[o]=$!
soon is_ready o
echo "full path=$work/etc path=$work/srv period=1m" >$nodes/app/strategy
soon grep 'app: held' o/backup/alarms
fails_with 'its host is new' backup prune app

backup restore "app:$work/srv" elsewhere
prints 'stay held' backup restore "app:$work/etc" --in-place
equal "$(count app)" 1
prints 'are resumed' backup restore "app:$work/srv" --in-place
equal "$(cat etc/f srv/f | xargs)" 'real real'
backup run app

# A pause and a hold are independent.
fails_with 'its host is new' backup run idle
backup delete idle
backup delete idle --undo
fails_with 'its host is new' backup run idle
backup restore "idle:$work/etc" --in-place
test -e $nodes/idle/paused
backup run idle
