# The replica through which an observer runs its backups fills up.
. "$here/../backup/scenarios/common.sh"
for host in o h p; do
    kill "${pid[$host]}" && wait "${pid[$host]}"
    mv $host.data/backup was
    mount -m -t tmpfs -o size=20m none $host.data/backup
    cp -a was/. $host.data/backup && rm -r was
    if [ $host = h ]; then start; else launch $host; soon is_ready $host; fi
done
keepfs mount --state web.data --name web --backups "$(keepfs token --role mount --at o.data)" \
    "$work/web" >web.log 2>&1 &

mkdir src
date >src/f
node web "full path=$work/src" web
soon backup run web

full=$(sed -n 's/^scheduler = //p' $nodes/web/status)
fallocate -l 17M $full.data/backup/other
head -c 4M /dev/urandom >src/f
fails_with 'No space' backup run web
soon grep "^scheduler = [^$full]$" $nodes/web/status
backup run web
backup restore web:$work/src/f - | cmp - src/f

# A stream and a directory pass through the one replica that has room, whichever `web` follows.
node db 'stream copies=1' web
node files 'stream copies=1' web
mkdir $nodes/files/backup
for roomy in o h; do
    rm -f ./?.data/backup/other
    for host in o h p; do
        [ $host = $roomy ] || cat /dev/zero >$host.data/backup/other 2>/dev/null || :
    done
    head -c 1M /dev/urandom >dump
    keepfs backup store db --at web -- cat dump
    cmp $roomy/backup/node/db/backup dump
    keepfs backup store files --at web -- sh -c 'cp dump "$KEEPFS_BACKUP_DIR"'
done

# Each replica has room for a small backup. A large one is sent to no replica twice.
rm ./?.data/backup/other
for host in o h p; do mount -o remount,size=100m $host.data/backup; done
head -c 100M /dev/urandom >dump
store_large() { keepfs backup store db --at web -- cat dump; }
fails_with 'No space' store_large
first=$(grep -l 'backup of db: no snapshot was created' [ohp].log)
for host in o h p; do
    [ $host.log = "$first" ] || mount -o remount,size=300m $host.data/backup
done
store_large
