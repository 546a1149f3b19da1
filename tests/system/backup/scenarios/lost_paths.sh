# One path loses its data in each way. The others stay current, and the lost data stays.
. "$here/../backup/scenarios/common.sh"
restart --backups

for fault in unmounted above emptied shrunk cut missing; do
    top=$work/$fault lost=$work/$fault/disk/data
    mkdir -p $top/{etc,disk}
    [[ $fault != unmounted && $fault != above ]] || mount -t tmpfs none $top/disk
    mkdir $lost
    seq 20000 >$lost/f
    [ $fault = cut ] || touch $lost/{1..30}
    echo 0 >$top/etc/day

    paths="path=$top/etc path=$lost"
    [ $fault != unmounted ] || paths=path=$top
    node $fault "full $paths keep='last 1'" h
    soon backup run $fault

    case $fault in
    unmounted | above) umount $top/disk ;;
    emptied) rm $lost/* ;;
    shrunk) rm $lost/*; touch $lost/.keep ;;
    cut) echo >$lost/f ;;
    missing) rm -r $top/disk ;;
    esac
    for day in 1 2 3; do
        echo $day >$top/etc/day
        fails_with $top/disk backup run $fault
    done

    equal "$fault $(going $fault) $(backup restore $fault:$top/etc/day -)" "$fault 2 3"
    backup restore $fault:$lost/f - | cmp - <(seq 20000)
    fails_with 'comes from the earlier' backup restore $fault:$top back-$fault
    holds back-$fault/etc/day 3
    cmp back-$fault/disk/data/f <(seq 20000)

    [ ! -e $lost ] && [ $fault != unmounted ] || { backup accept $fault; backup run $fault; }
done

# A second loss keeps a second snapshot.
mkdir one two three
date | tee {one,two,three}/f >/dev/null
node twice "full path=$work/one path=$work/two path=$work/three keep='last 1'"
backup run twice
rm one/f; echo newer >two/f
never backup run twice
rm two/f
never backup run twice
equal "$(going twice) $(backup restore twice:$work/two/f -)" '0 newer'

# A small disk that is removed with its mount point fails nothing, but its last snapshot is held.
seq 300000 >three/f
mount -m -t tmpfs none three/usb
seq 20000 >three/usb/f
node removed "full path=$work/three keep='last 1'"
backup run removed
umount three/usb && rmdir three/usb
prints 'usb is gone' backup run removed
backup run removed
equal "$(going removed) $(grep -c ^warning $nodes/removed/run)" '1 0'
backup restore removed:$work/three/usb/f - | cmp - <(seq 20000)

# That holds even if it was most of one path.
mkdir -p home && seq 300000 >home/f && touch home/{1..400}
mount -m -t tmpfs none media/stick
for number in {1..30}; do seq 500 >media/stick/$number; done
node stick "full path=$work/home path=$work/media"
backup run stick
mkdir media/other
umount media/stick && rmdir media/stick
prints 'stick is gone' backup run stick
backup run stick

# A large one is a loss, and so are several small ones together.
for volumes in 1 12; do
    for number in $(seq $volumes); do
        mount -m -t tmpfs none three/tank/$number
        seq $((240000 / volumes)) >three/tank/$number/f
    done
    node pool$volumes "full path=$work/three keep='last 1'"
    backup run pool$volumes
    umount three/tank/* && rm -r three/tank

    for _ in 1 2; do fails_with 'is not mounted' backup run pool$volumes; done
    backup prune pool$volumes
    fails_with 'comes from the earlier' backup restore pool$volumes:$work/three pool$volumes
    test -s pool$volumes/tank/1/f
    backup accept pool$volumes
    backup run pool$volumes
done
