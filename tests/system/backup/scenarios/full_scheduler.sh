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
