# No command gives a file new readers without the flag, through a mount or with --cluster.
remote=(--cluster "$(keepfs token --role mount --at o.data)" --state state --name c)
by_mount() { keepfs "${@:2}" "o/$1"; }
by_cluster() { keepfs "${@:2}" "${remote[@]}" "/$1"; }
as_user() { setpriv --reuid 1000 --regid 1000 --groups 9 "$@"; }
state() { sync o; find o/$by -printf '%p %m %U:%G %s %C@\n' | sort; }
# Takes what the refusal must name, and the command. It must work with the flag.
refuses() {
    local before=$(state)
    fails_with "$1" "${@:2}" --dry-run
    fails_with 'add --allow-new-readers' "${@:2}"
    equal "$(state)" "$before"
    "${@:2}" --allow-new-readers
    never test "$(state)" = "$before"
}
# Makes $d a new directory with the public file $f, and $zxid the time after that.
fresh() { d=$by/$((++count)); f=o/$d/f; mkdir -p o/$d; echo 1 >$f; zxid=$(attribute zxid o); }
mode_is() { sync o; equal "$(stat -c %a $f)" "$1"; }
count=0

for by in by_mount by_cluster; do
    rm -rf src; mkdir -p src/sub; echo 2 >src/f
    fresh; chmod 600 $f; refuses "/$d/f (mode 0600 to 0644)" $by $d publish src; mode_is 644
    chmod 700 o/$d/sub; refuses 'sub (mode 0700 to 0755)' $by $d publish src
    chmod 640 src/f; $by $d publish src; mode_is 640
    $by $d undo; mode_is 644
    # A file with two names gets a new inode, and with it the publisher's group.
    chmod 640 $f; chgrp 9 $f; ln $f $f.link; echo 3 >src/f
    refuses 'owner 0:9 to 0:0' $by $d publish src

    fresh; chmod 600 $f; echo 2 >$f; $by $d/f undo; mode_is 600
    fails_with --allow-new-readers $by $d undo --force --to $zxid
    refuses 'f (mode 0600 to 0644)' $by $d/f undo --to $zxid; mode_is 644
    fresh; chmod 600 $f; $by $d/f undo; mode_is 644
    fresh; chmod 600 $f; rm $f; refuses 'mode 0600 to 0644' $by $d undo --to $zxid
    fresh; chmod 600 $f; rm $f; $by $d undo; mode_is 600
    fresh; mv $f o/$d.moved; chmod 600 o/$d.moved; refuses 'mode 0600 to 0644' $by $d/f undo

    fresh; chown 7 $f; chmod 600 $f; keepfs tree save - --path $work/o/$d >saved
    echo 2 >$f; $by $d tree restore saved; mode_is 600; holds $f 1
    chown 8 $f; refuses 'owner 8:0 to 7:0' $by $d tree restore saved
    chmod 700 o/$d; refuses "$d (mode 0700 to 0755)" $by $d tree restore saved

    # A file that has got a second name cannot be restored in place.
    ln $f o/$d.link; echo 2 >$f; exec 3<$f; flock 3
    fails_with 'its lock is held' $by $d tree restore saved 3<&-
    exec 3<&-; flock $f true; $by $d tree restore saved; sync o; holds $f 1
done >/dev/null

# An ordinary user is held to the same rule.
fresh; chown -R 1000 o/$d; zxid=$(attribute zxid o); chmod 600 $f; chmod 644 src/f
refuses 'mode 0600 to 0644' as_user keepfs undo --to $zxid h/$d/f
chmod 600 $f; refuses 'mode 0600 to 0644' as_user keepfs publish src h/$d

# The file of `put` gives the rights of a lost group to no other, and has the stored mode.
fresh; chmod 777 o/$d; chgrp 8 $f; chmod 640 $f
echo 2 | as_user keepfs put h/$d/f; mode_is 600
keepfs limits --at o.data --file-size 4MiB
mkdir mapped; (exec -a mount.keepfs keepfs -o umask=022 "$work/o.data" "$work/mapped")
seq 300000 | keepfs put mapped/$d/f; mode_is 600
umount mapped
