# The counterpart of gate.sh: $NIGHTS nights of healthy routines. After each, the status is OK and a
# restore gives that night's data. A new check of the gate needs a row here too.
. "$here/../backup/scenarios/common.sh"
mount -m -t tmpfs none host/mnt/usb
export KEEPFS_GRACE=2s
restart
end_others
start_others
KEEPFS_BUCKET=$work/host/mnt/usb/keepfs KEEPFS_RESTIC_LISTEN=8000 relaunch
: >o/backup/strategy/restic

mkdir -p home host/{etc,log/journal,spool,pods}
seq 200000 | split -n r/30 - home/
touch home/left.tmp
printf '%s\n' "$work/host/log/app {" 'rotate 3' compress create '}' >rotation

mount -t tmpfs none /var/log
mount -m --bind host/log/journal /var/log/journal
echo 0123456789abcdef0123456789abcdef >machine-id
mount --bind machine-id /etc/machine-id
mkdir -p /run/systemd/journal{,d.conf.d}
printf '%s\n' '[Journal]' ReadKMsg=no Audit= RateLimitBurst=0 >/run/systemd/journald.conf.d/test.conf
touch /run/systemd/journal/flushed
/lib/systemd/systemd-journald &
soon ls /run/systemd/journal/stdout
/usr/bin/python3 -uc 'import time
while True: print(time.time()); time.sleep(0.005)' | tee -a host/log/app | systemd-cat &
soon sh -c 'ls host/log/journal/*/system.journal'

# Each routine makes the backup of $night in its own node, and prints what a restore gives.
node host "auto path=$work/host keep='last 3'"
host() {
    echo $night >host/etc/night
    logrotate -f -s rotation.state rotation
    rm -f host/spool/*
    ((night % 2)) || seq 90000 | split -n r/200 - host/spool/
    ((night == 1)) || { umount host/pods/*; rmdir host/pods/*; }
    mount -m -t tmpfs none host/pods/$night
    date >host/pods/$night/token

    backup run host >&2
    journalctl -q -n 1 -D $nodes/host/snapshots/latest/files$work/host/log/journal | grep -q .
    backup restore host:$work/host/etc/night -
}

# Restores all archives of node $1 that no prune has marked.
incremental() {
    ((night % 4 != 1)) || rm -f $1.state
    tar -g $1.state --exclude '*.tmp' -cf h/backup/node/$1/backup "${@:2}" home
    backup prune $1 >/dev/null

    rm -rf back && mkdir back
    for name in $(sed -n 's/^stays = \([^:]*\):.*/\1/p' $nodes/$1/prune | tac); do
        backup restore $1@$name - | zcat -f | tar -G -xC back
    done
    diff -r -x '*.tmp' home back/home
    cat back/home/night
}
node archives stream
archives() { incremental archives; }
node pruned 'stream keep="last 1"'
pruned() { incremental pruned --posix -z; }

node renamed 'stream keep="last 2"'
renamed() {
    cat home/a? home/night >h/backup/node/renamed/new && mv h/backup/node/renamed/{new,backup}
    backup restore renamed - | tail -n 1
}

node container 'restic keep="last 2"'
container() {
    as_client container backup --host pod-$night "$work/home"
    backup restore container:$work/home/night -
}

mkdir $nodes/retired
backup store retired -- date

for ((night = 1; night <= NIGHTS; night++)); do
    echo $night >home/night
    ((night != 3)) || seq 300000 >home/large
    for routine in host archives pruned renamed container; do
        $routine >restored
        equal "$routine $(cat restored)" "$routine $night"
    done

    if ((night == 1)); then
        soon test -e host/mnt/usb/keepfs/node/retired
        backup delete retired
        soon test ! -e host/mnt/usb/keepfs/node/retired
    fi
    catch_up
    for it in o h; do keepfs status --check $it; done
done
never grep disappeared o.log
equal "$(grep -c ^stays $nodes/pruned/prune)" $(((NIGHTS - 1) % 4 + 1))
prints 'a fixed --host' backup status container --verbose

# The bucket's disk is taken off site.
umount -l host/mnt/usb
host >restored
holds restored $night
