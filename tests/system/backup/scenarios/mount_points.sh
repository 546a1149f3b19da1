# A mount that a run skips leaves its directory, and a restore in place leaves that mount alone.
. "$here/../backup/scenarios/common.sh"
restart --backups
mkdir -p root/{etc,proc,sys,keep,home/remote,excluded} o/app
echo 1 | tee root/etc/f >o/app/f
chown 1000 root/home
mount -t proc none root/proc
mount -t proc none root/excluded
mount -t sysfs none root/sys
mount --bind o root/keep
# The kernel keeps root out of a user's mount, so that needs no server.
exec 8<>/dev/fuse
mount -i -t fuse.sshfs -o fd=8,rootmode=40000,user_id=1000,group_id=1000 remote "$work/root/home/remote"

for host in o h; do
    for setting in no yes; do
        name=$host-$setting
        node $name "full path=$work/root exclude=excluded one_file_system=$setting" $host
        soon backup run $name
        never grep ^warning $nodes/$name/run

        backup restore $name:$work/root $name
        equal "$(find $name -mindepth 1 -printf '%P\n' | sort | xargs)" \
            'etc etc/f home keep proc sys'
        equal "$(stat -c %a $name/proc)" 555
        fails_with 'does not have the contents' backup restore $name:$work/root/proc none

        echo 2 | tee root/etc/{f,new} >/dev/null
        touch -d 2001-01-01 o
        backup restore $name:$work/root --in-place --delete --allow-other-host &>said || fail "$(cat said)"
        equal "$(cat root/etc/*) $(date -r o +%Y)" '1 2001'
        never grep -E 'root/(proc|sys|keep)/' said
    done
done

# Another task supplies what is in such a mount.
echo "full name=tree path=$work/root/keep/app" >>$nodes/o-no/strategy
backup run o-no tree
backup run o-no full
backup restore o-no:$work/root merged
holds merged/keep/app/f 1
backup restore o-no:$work/root/keep only
holds only/app/f 1
rm o/app/f
backup restore o-no:$work/root --in-place
holds o/app/f 1

# A missing mount point is made again. One that is there keeps its own owner and mode.
umount -c "$work"/root/{sys,proc,home/remote}
rmdir root/sys
chown 1000 root/{proc,home/remote}
chmod 700 root/{proc,home/remote}
backup restore o-no:$work/root --in-place
test -d root/sys
equal "$(stat -c %u:%a root/{proc,home/remote} | xargs)" '1000:700 1000:700'

# That holds under any name. A tagged directory is no mount point, even without its tag.
odd=$'home/B\xfcro'
mkdir -pm 700 $odd home/tagged
touch home/{f,tagged/.nobackup}
mount -t proc none $odd
node home "full path=$work/home exclude_if_present=.nobackup exclude=.*"
backup run home
umount $odd
chmod 777 home/tagged
backup restore home:$work/home --in-place
equal "$(stat -c %a $odd home/tagged | xargs)" '700 700'
