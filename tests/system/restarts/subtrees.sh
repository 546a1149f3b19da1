# A host with --read gets only its subtrees, and works in them like any observer.
. "$here/../backup/scenarios/common.sh"
secret=top-secret
mkdir -p o/config/{shop,other} o/{lock,apps}/shop $nodes/{own,other} o/stage
echo v1 >o/config/shop/app.conf
echo $secret | tee o/config/other/$secret >$nodes/other/backup
setfattr -n user.$secret -v $secret o/config

# A command fetches only its paths.
head -c 1000000 /dev/urandom | tee o/stage/large{1..4} >/dev/null
sent() { awk '$1 == "lo:" { print $2 }' /proc/net/dev; }
whole=(--cluster "$(keepfs token --role mount --at o.data)" --state whole --name whole)
holds h/config/shop/app.conf v1
restart --cache cache
soon grep -rq $secret cache
narrow() {
    local before=$(sent)
    keepfs $1 "${whole[@]}" "${@:2}"
    (($(sent) - before < 500000)) || fail "$1 --cluster took $(($(sent) - before)) bytes"
}
narrow cat /config/shop/app.conf >got
holds got v1
narrow mkdir /config/shop/made
narrow mv /config/shop/made /apps/shop
narrow wait /apps/shop/made
narrow rm -r /apps/shop/made
never test -e o/apps/shop/made
narrow mkdir -p /apps/shop/p/q /top/p
echo top | narrow put /top-file
holds o/top-file top
keepfs role o/top/p ephemeral
fails_with 'needs a mount' keepfs mkdir "${whole[@]}" -p /top/p/q/r
narrow once daily --per day true
narrow elect office true
flock o/stage/large1 -c "keepfs locks ${whole[*]} /stage" | grep holder
narrow locks
narrow history --diff /config/shop/app.conf >got
grep +v1 got
narrow status --json >got
never grep '"digest": *"0*"' got
narrow 'tree save' narrow.tree --path /config/shop
keepfs tree restore narrow.tree o/top/copy
holds o/top/copy/app.conf v1

# A job keeps its lock wherever the file goes. It checks that five times a second.
narrow lock /apps/shop/p/job -c 'mv o/apps/shop/p o/stage; sleep .5; rm -r o/stage/p; sleep .5'

# A symbolic link leads out of them, even one that comes later.
followers() { grep -c 'the mount whole follows this replica' o.log; }
before=$(followers)
keepfs wait "${whole[@]}" /current/app.conf --timeout 60 & waiter=$!
is_waiting() { (($(followers) > before)); }
soon is_waiting
ln -s config/shop o/current
wait $waiter
equal "$(keepfs cat "${whole[@]}" /current/app.conf)" v1
ln -s ../stage/target o/apps/link
echo through | keepfs put "${whole[@]}" /apps/link
holds o/stage/target through

# Its root is read-only.
is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && ls "$1"; }
kill -INT "${pid[h]}"; wait "${pid[h]}"
rm -r h.data
fails_with 'does not exist' keepfs token --at o.data --read /absent
token=$(keepfs token --at o.data --uses 2 --read /config/shop --read /backup/strategy \
    --write /lock/shop --write /apps/shop --write /backup/node/own)
keepfs token list --at o.data | grep -q 'read /config/shop'
start --cache cache --backups
never grep -rq $secret cache

equal "$(ls h h/config | xargs)" 'h: apps backup config lock h/config: shop'
holds h/config/shop/app.conf v1
fails_with 'Permission denied' touch h/config/shop/new h/config/new
fails_with 'only parts' keepfs history h/config/shop

# Reads are current, and a rename across the boundary is a creation or a removal.
inotifywait -m -e create,delete,modify --format '%e %f' h/config/shop >events 2>watching &
soon grep established watching
for version in {2..20}; do
    echo v$version >o/config/shop/new && mv o/config/shop/new o/config/shop/app.conf
    holds h/config/shop/app.conf v$version
done
echo moved >o/stage/f && mv o/stage/f o/config/shop/f
holds h/config/shop/f moved
mv o/config/shop/f o/stage/f
never test -e h/config/shop/f
soon grep 'CREATE f' events
soon grep 'DELETE f' events
mkdir o/stage/d && echo deep >o/stage/d/f && mv o/stage/d o/config/shop/d
holds h/config/shop/d/f deep
mv o/config/shop o/stage/shop
keepfs wait h/config/shop/d/f --timeout 20 & waiter=$!
sleep 1
mv o/stage/shop o/config/shop
wait $waiter

# An open file outlasts its name.
exec 8<h/config/shop/app.conf
rm o/config/shop/app.conf
sleep 4
equal "$(cat <&8)" v20
exec 8<&-

# Locks, also through a restart.
exec 9>h/lock/shop/job && flock 9
never flock -n o/lock/shop/job true
restart --cache cache --backups 9>&-
never flock -n o/lock/shop/job true
exec 9>&-
flock -w 20 o/lock/shop/job true
flock o/apps/shop/held -c 'sync h; getfattr -n user.keepfs.holder h/apps/shop/held' | grep '"o:'
keepfs lock h/lock/shop/job -- touch ran
test -e ran

# The lock of a file that has left the subtrees still ends with its descriptor.
exec 9>h/apps/shop/left && flock 9
mv o/apps/shop/left o/stage/left
never flock -n o/stage/left true
exec 9>&-
flock -w 20 o/stage/left true

# Backups of its own node, and of no other.
echo dump >h/backup/node/own/backup
holds h/backup/node/own/backup dump
mkdir src && echo file >src/f
echo "full path=$work/src" >$nodes/own/strategy && echo h >$nodes/own/host
soon backup run own
equal "$(at=h backup restore "own:$work/src/f" -)" file
at=h fails_with 'only parts' backup restore other -
at=h fails_with 'only parts' backup list

# Its status has the failures and alarms of its own node, and of no other.
is_quiet() { ! prints 'backup of' keepfs status h; }
node failing "full command=false"
never backup run failing
soon prints 'backup of failing' keepfs status o
soon is_quiet
mv src away
never backup run own
soon prints 'backup of own' keepfs status h
mv away src
backup run own
soon is_quiet
echo "full path=$work/src alarm=1s" >$nodes/own/strategy
soon prints 'backup of own' keepfs status h
never grep 'health = failed' $nodes/own/status

# Commands without a mount.
remote() { keepfs "$1" --cluster "$token" --state client --name client "${@:2}"; }
equal "$(remote cat /config/shop/d/f)" deep
fails_with 'No such file' remote cat /config/other/$secret
equal "$(remote ls /config)" shop
remote lock /lock/shop/job -- touch ran-remotely
test -e ran-remotely
echo put | remote put /apps/shop/note
holds o/apps/shop/note put
cluster=(--cluster "$token" --state client --name client)
fails_with 'only parts' keepfs tree save all.tree --path /config "${cluster[@]}"
keepfs tree save shop.tree --path /config/shop "${cluster[@]}"

# A job waits for another host's job whose lock file has left its subtrees.
keepfs lock o/apps/shop/old -- sh -c 'touch began; until test -e end; do sleep .1; done' & job=$!
soon test -e began
mv o/apps/shop/old o/stage/moved
locker=(--cluster "$(keepfs token --at o.data --read /apps --write=/{apps,lock})" --state locker)
keepfs lock "${locker[@]}" --name locker /apps/shop/old -- test -e end 2>warned & next=$!
soon test -s warned
touch end
wait $job
wait $next

stop
grep -rq deep cache
never grep -rq $secret cache h.data
