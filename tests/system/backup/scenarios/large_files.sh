# Files in a node's directory that are too large for the tree.
. "$here/../backup/scenarios/common.sh"
all=h/backup/node
grow() { as "$1" sh -c "head -c 2M /dev/zero >>$2"; }
spilled() { [ "$(find h.data -path '*/spilled/*' -type f | wc -l)" = "$1" ]; }

# A fence protects them like small files.
mkdir $all/fenced h/lock/fence
touch $all/fenced/dump
keepfs role $all/fenced/dump --fence h/lock/fence
keepfs lock h/lock/fence -- sh -c "head -c 2M /dev/zero >$all/fenced/dump"
fails_with 'No locks' dd if=/dev/urandom of=$all/fenced/dump count=1 conv=notrunc
fails_with 'No locks' truncate -s 1 $all/fenced/dump
head -c 2M /dev/zero | cmp - $all/fenced/dump
keepfs lock h/lock/fence -- mv $all/fenced/dump $all/fenced/backup

# Only a user who may write `backup` gets them, even if the file is large already.
n=$all/n
mkdir $n
install -m 666 /dev/null $n/notes
for round in small large; do
    fails_with 'too large' grow 1001 $n/notes
    fails_with 'too large' as 1001 truncate -s 1G $n/notes
    grow 0 $n/notes
done
chmod 777 $n
grow 1001 $n/notes
install -m 600 /dev/null $n/backup
chgrp 500 $n/backup
fails_with 'too large' grow 1001 $n/own
chmod 620 $n/backup
grow 1001 $n/own

# The opener's permission goes with its descriptor.
chmod 600 $n/backup
for round in created spilled; do as 1001 head -c 2M /dev/zero >$n/dump; done
: >$n/opened
install -m 666 /dev/null $n/open_to_all
mkfifo -m 666 began go
as 1001 sh -ec "exec 5>>$n/open_to_all; head -c 2M /dev/zero >&3; : <began; : <go
    for descriptor in 3 4 5; do head -c 2M /dev/zero >&\$descriptor; done" \
    3>$n/opened 4>$n/small 2>said & script=$!
: >began
restart
: >go
never wait $script
grep -q 'too large' said
equal "$(stat -c %s $n/small)" 2097152
rm $n/{small,open_to_all}
equal "$(stat -c %s $n/opened)" 4194304
mv $n/dump $n/backup
equal "$(wc -c <$n/backup)" 2097152

# Storing one ends with its caller.
truncate -s 1T $n/image
mv $n/image $n/backup &
soon grep -q '^keepfs_backup_streams_active.* 1$' h/.keepfs/metrics
kill -9 $!
soon has_threads keepfs-rename 0
echo next >$n/backup
equal "$(count n) $(cat $n/backup) $(stat -c %s $n/image)" "2 next $((1 << 40))"
rm $n/{notes,own,opened,image}
soon spilled 0
soon has_threads keepfs-spilled 0

# A node has 64. A removal makes room at once, and a move does not.
mkdir $all/m{1..16}
truncate -s 2M $n/part{1..64}
fails_with 'too large' truncate -s 2M $n/more
mv $n/part1 $all/m1/moved
fails_with 'too large' truncate -s 2M $n/more
rm $nodes/n/part2
soon not test -e $n/part2
truncate -s 2M $n/more

# A file that was cut short makes no good snapshot, until it is written again.
cut_short() {
    fails_with 'too large' grow $1 $2/cut
    echo header 1<>$2/cut
    fails_with 'Input/output error' mv $2/cut $2/backup
}
cut_short 0 $n
install -m 666 /dev/null $all/m2/cut
cut_short 1001 $all/m2
as 1001 sh -c 'exec 3>$0; truncate -s 2M $0; echo header >&3' $all/m2/cut
fails_with 'Input/output error' mv $all/m2/cut $all/m2/backup
touch h/guard
keepfs role $all/m2/cut --fence h/guard
never truncate -s 0 $all/m2/cut
fails_with 'Input/output error' flock h/guard mv $all/m2/cut $all/m2/backup
echo whole >$n/cut
mv $n/cut $n/backup
holds $n/backup whole

# A host has 1,024, and one thread for them.
truncate -s 2M $all/m{1..15}/part{1..64}
fails_with 'too large' truncate -s 2M $all/m16/more
has_threads keepfs-spilled 1
rm $all/m*/part* $all/m1/moved
soon spilled 63

# Release 0.1.7 had no limit. Its spool, and whatever else is there, keeps nothing from starting.
directory=$(find h.data -name spilled)
touch $n/old{1..1100}
# Only a mount of $EARLIER lets a user set their mark.
fails_with 'not permitted' setfattr -n user.keepfs-spilled $n/old1
keepfs role $n --trust e
$EARLIER mount --name e --state e.data "$(keepfs token --role mount --at o.data)" "$work/e" >>e.log 2>&1 &
pid[e]=$!
soon is_ready e
setfattr -n user.keepfs-spilled e/backup/node/n/old*
kill ${pid[e]}
stat -c '%i %n' $n/old* >inodes
crash
while read -r inode name; do echo "$name" >"$directory/$inode"; done <inodes
touch "$directory/../7.7" "$directory/junk"
mkdir "$directory/8"
start
has_threads keepfs-spilled 1
truncate -s 2M $all/m16/more
fails_with 'too large' truncate -s 2M $n/new

listed() { [ "$(keepfs status h | grep -c 'is in no snapshot')" "$@" ]; }
soon listed -ge 16
listed = 16
equal "$(cat $n/old* | sort)" "$(cut -d' ' -f2 inodes | sort)"
mv $n/old1100 $n/backup
holds $n/backup $n/old1100
