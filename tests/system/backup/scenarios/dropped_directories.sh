# A directory's contents drop out of a run that still succeeds.
. "$here/../backup/scenarios/common.sh"
warnings() { backup run $1 >said; grep -c ^warning said || :; }

: it gets a disk of its own
mkdir -p root/{etc,db,usb}
seq 9000 >root/etc/f
echo rows >root/db/f
node disk "auto path=$work/root one_file_system=yes keep='last 1'"
backup run disk
last=$(backup list disk --json | jq -r '.[0].snapshot')

mount -t tmpfs none root/usb && echo 1 >root/usb/f
equal "$(warnings disk)" 0
last=$(backup list disk --json | jq -r "map(.snapshot) - [\"$last\"] | .[0]")
mount -t tmpfs none root/db && echo newer >root/db/f
for _ in 1 2; do
    prints "$work/root/db is no longer saved" backup run disk
    equal "$(health disk)" warning
done

equal "$(going disk)" 2
for path in db db/f; do
    fails_with 'it is another filesystem' backup restore disk:$work/root/$path back
done
equal "$(backup restore disk@$last:$work/root/db/f -)" rows
backup hold disk@$last --release
equal "$(warnings disk)" 0

# The empty mount point does not hide an older snapshot of another task.
echo "full path=$work/root/db" >>$nodes/disk/strategy
backup run disk full
backup run disk auto
backup restore disk:$work/root whole
backup restore disk:$work/root/db part
equal "$(cat whole/db/f part/f | xargs)" 'newer newer'

: a list empties it
mkdir -p etc build/{jobs,void} logs/{a,b}
echo 1 | tee etc/f build/jobs/f logs/{a/f,b/f.gz} >/dev/null
echo '*.gz' >list
paths="path=$work/etc path=$work/build/jobs path=$work/build/void path=$work/logs/*"
node list "full $paths exclude_file=$work/list exclude_syntax=restic keep='last 1'"
equal "$(warnings list)" 0
last=$(backup list list --json | jq -r '.[0].snapshot')

echo '**/build/**' >>list
for _ in 1 2; do prints "leave out everything in $work/build/jobs;" backup run list; done
equal "$(going list)" 1
for path in jobs jobs/f; do
    fails_with 'the excludes left out everything' backup restore list:$work/build/$path back
done
equal "$(backup restore list@$last:$work/build/jobs/f -)" 1
backup restore list:$work/build/void back

: files that come and go hold one snapshot
mkdir -p spool night/mnt
touch spool/queue.lock night/mnt/placeholder
node queue "full path=$work/etc path=$work/spool exclude=*.lock keep='last 1'"
node night "full path=$work/night one_file_system=yes keep='last 1'"
for _ in 1 2 3; do
    echo job >spool/job
    equal "$(warnings queue) $(warnings night)" '0 0'
    rm spool/job
    mount -t tmpfs none night/mnt
    backup run queue
    prints 'is no longer saved' backup run night
    umount night/mnt
done
grep 'if you need its newer files' $nodes/night/run
equal "$(going queue) $(going night)" '4 4'
backup restore queue:$work/spool idle

: the volumes of containers get a disk, unlike their routine mounts
storage=host/containers/storage
mkdir -p $storage/{volumes,overlay/1/merged}
echo rows | tee host/f $storage/volumes/db >/dev/null
node pods "full path=$work/host one_file_system=yes"
backup run pods
for number in 1 2; do
    mount -m -t tmpfs none $storage/overlay/$number/merged
    echo 1 >$storage/overlay/$number/merged/f
done
equal "$(warnings pods)" 0
mount -t tmpfs none $storage/volumes
prints 'volumes is no longer saved' backup run pods
fails_with 'it is another filesystem' backup restore pods:$work/$storage/volumes volumes
