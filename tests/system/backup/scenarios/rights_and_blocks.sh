# A restore admits nobody whom the saved file kept out, and makes no holes in a file that had none.
. "$here/../backup/scenarios/common.sh"
KEEPFS_RESTIC_LISTEN=8000 relaunch
restart --backups
# This filesystem has no ACLs and no `fallocate`.
mkdir plain && mount -t ramfs -o mode=755 none plain

: restic saves no mode for a file that has 0
mkdir etc $nodes/client
echo hashes >etc/shadow
chmod 0 etc/shadow
as_client client backup "$work/etc"
soon backup restore "client:$work/etc" etc.back
equal "$(stat -c %a etc.back/shadow $nodes/client/snapshots/latest/files$work/etc/shadow | xargs)" '0 0'

: an archive has its ACLs as text
# Gives file $1 the rights $2 for its group and others, and the rights $4 for user $3.
set_acl() {
    local user=$(printf %02x%02x0000 $(($3 & 255)) $(($3 >> 8))) none=ffffffff
    setfattr -n system.posix_acl_access "$1" \
        -v 0x0200000001000600${none}02000${4}00${user}04000${2}00${none}10000400${none}20000${2}00$none
}
# Prints who may read file $1: its user 4711, the user daemon, or another member of its group.
readers() { for uid in 4711 1 4712; do as $uid cat "$1" &>/dev/null && echo $uid || :; done | xargs; }
mkdir site
echo secret | tee site/{by_id,by_name,denied} >site/public
chgrp 500 site/*
set_acl site/by_id 0 4711 4
set_acl site/by_name 0 1 4
set_acl site/denied 4 1 0
all_readers() { for name in by_id by_name denied public; do printf '%s;' "$(readers $1/$name)"; done; }
saved='4711;1;4711 4712;4711 1 4712;'
equal "$(all_readers site)" "$saved"

node site 'stream expand=tar'
# Stores the archive of the command $2, and expects the readers $1 after a restore.
expect_readers() {
    $2 -cf - site >$nodes/site/backup
    rm -rf site.back
    backup restore site:/site site.back
    equal "$(all_readers site.back)" "$1"
}
expect_readers '4711;;;4711 1 4712;' 'tar --acls'
expect_readers "$saved" 'tar --acls --xattrs'
expect_readers "$saved" bsdtar
fails_with system.posix_acl_access backup restore site:/site plain/site
equal "$(all_readers plain/site)" ';;;4711 1 4712;'

: the file restore refuses an id that another user has now
cp /etc/passwd passwd
echo 'shop:x:4321:500::/:/bin/false' >>passwd
mount --bind passwd /etc/passwd
mkdir db && echo orders >db/orders && chown shop db/orders
node db "full path=$work/db"
soon backup run db
echo ":$work/db $work/db.same" >$nodes/db/restore
# The file is changed in place, because it is mounted.
renamed=$(sed s/^shop:/alice:/ passwd)
echo "$renamed" >passwd
never eval 'echo ":$work/db $work/db.other" >$nodes/db/restore'
grep -e --owners-by-number $nodes/db/restore
test ! -e db.other

: zeros stay allocated, and holes stay holes
mkdir disk
{ echo header; head -c 2M /dev/zero; } >disk/swap
fallocate -l 17M disk/log
truncate -s 2M disk/small_holes
truncate -s 1G disk/large_holes
echo end | tee -a disk/*_holes >>disk/log
blocks() { (cd "$1"; stat -c '%n %s %b' *); }
for host in o h; do
    node disk-$host "full path=$work/disk" $host
    soon backup run disk-$host
    for copy in disk.$host plain/disk.$host; do
        backup restore "disk-$host:$work/disk" $copy
        equal "$(blocks $copy)" "$(blocks disk)"
        for name in swap log; do cmp {disk,$copy}/$name; done
    done
done
