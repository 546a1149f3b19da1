# The spool of `h` is a cache of the snapshots.
. "$here/../backup/scenarios/stored_scripts.sh"
export KEEPFS_GRACE=1s
end_others
start_others
directories db large busy deleted
export night=1
on=h d=h/backup/node/db/backup
# Runs the script $2 for node $1 and on the disk, and commits.
both() { on_disk $1 "$2"; by_itself $1 "$2; echo >../commit"; }
spooled_kib() { find h.data -path '*/spool/*' -type f -printf '%k\n' | awk '{ sum += $1 } END { print sum + 0 }'; }
has_little_spooled() { (($(spooled_kib) < 1024)); }

: every kind of write sets the time, and the time that a writer sets stays
both db 'dump 4 | tee replaced appended patched cut >untouched; touch -d @1000 *'
begun=$(date +%s)
both db 'dump 4 >replaced; echo more >>appended; echo x | dd of=patched conv=notrunc status=none
    truncate -s 9 cut; cat untouched >/dev/null; cp -p untouched copy'
restores db
for directory in $d $nodes/db/backup back; do
    equal "$(find $directory -type f ! -newermt @$((begun - 1)) -printf '%f %Ts\n' | sort | xargs)" \
        'copy 1000 untouched 1000'
done

: the records of keepfs are hidden, and no user changes them
store db 'echo 1 >stored' 2>/dev/null
echo 1 >disk/db/stored
equal "$(getfattr -R -d -m keepfs- $d back)" ''
for target in data:$d/copy left-by:$d; do
    never setfattr -n user.keepfs-${target%:*} -v 0 ${target#*:}
    never setfattr -x user.keepfs-${target%:*} ${target#*:}
done

: the files outlast a restart, a crash and the loss of the spool
lose_spool() { stop; rm -r $(find h.data -name spool); start; }
for event in restart 'crash; start' lose_spool; do
    before=$(count db)
    eval "$event"
    is_like disk/db $d
    night=$((night + 1))
    both db 'echo $night >>appended; echo $night | dd of=patched bs=1k seek=1 conv=notrunc status=none'
    restores db
    is_like disk/db $d
    equal "$(count db)" $((before + 1))
done
never prints suspect states db

: unchanged files are not read again, nor fetched
read_mib() { awk '$1 == "rchar:" { print int($2 / 2^20) }' /proc/${pid[h]}/io; }
head -c 48M /dev/urandom >random
before=$(read_mib)
both large "cp $work/random ."
# The daemon has read it from the kernel and from the spool, so this measure would show another pass.
(($(read_mib) - before >= 96))
catch_up
for event in : restart; do
    $event
    before=$(read_mib)
    both large 'echo 1 >>small; mv random* random$(wc -l <small); chmod go-r random*'
    (($(read_mib) - before < 16)) || fail "after '$event', $(($(read_mib) - before)) MiB were read"
done
restores large
has_little_spooled

: a snapshot has no mix of two versions of a file that is changed meanwhile
[ $kind = replica ] && storing=h || storing=o
point=$work/${pid[$storing]}.FileStaged
both busy 'echo 1 >first'
touch $point.pause
cp random h/backup/node/busy/backup/pages
soon test -e $point.paused
cp random disk/busy/pages
for directory in disk/busy h/backup/node/busy/backup; do
    { echo new; dd if=half bs=1M seek=47 conv=notrunc status=none; } 1<>$directory/pages
    echo 2 >$directory/second
done
rm $point.paused
stored busy
restores busy
for file in $nodes/busy/snapshots/2*/files/pages; do cmp -s $file random || cmp $file disk/busy/pages; done
equal "$(states busy)" 'complete complete complete'

: the spool is freed when a file or its node is gone
rm $nodes/busy/backup/pages
soon has_little_spooled
both deleted 'dump 2000 >db'
never has_little_spooled
backup delete deleted >/dev/null
soon not test -e $nodes/deleted
soon has_little_spooled
