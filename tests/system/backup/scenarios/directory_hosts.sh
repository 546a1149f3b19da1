# Every host reads a `backup` directory, and one at a time writes it. `g` is an observer, and the
# others are replicas.
. "$here/../backup/scenarios/stored_scripts.sh"
enrollment=$(keepfs token --role mount --at o.data)
observe() {
    keepfs mount --name g --state g.data "$enrollment" "$work/g" >>g.log 2>&1 &
    pid[g]=$!
    soon is_ready g
}
observe
for name in files moves shared wal dead returns; do
    mkdir -p $nodes/$name/backup
    keepfs role $nodes/$name --trust g >/dev/null
done
# Prints the directory of node $2 on host $1.
of() { echo $1/backup/node/$2/backup; }
export night=1

: other hosts have the sizes, modes and data, also for ordinary users
on=h cron files 'dump 4 | tee public secret >own; chmod 600 secret own; chown 1001 own; : >empty
    mkdir -m 750 sub; dump 3000 >sub/large; ln sub/large hard; ln -s public link'
for host in o g; do
    d=$(of $host files)
    is_like disk/files $d
    equal "$(stat -c %y $d/public)" "$(stat -c %y $(of h files)/public)"
    for file in public own hard; do as 1001 cmp disk/files/$file $d/$file; done
    for file in secret own sub/large; do fails_with 'Permission denied' as 1002 cat $d/$file; done
    fails_with 'No such file' as 1002 cat $d/missing
done
# Without a mount there is no data, which must not look like an empty file.
token=$(keepfs token --role mount --at o.data --name client)
cat_file() { keepfs file cat --cluster "$token" --name client --state client /backup/node/files/$1; }
cat_file status >/dev/null
never cat_file backup/public
truncate -s 2M $nodes/files/large
never cat_file large
rm $nodes/files/large
never cat o/.keepfs/history/$(jq .applied o/.keepfs/status.json)/backup/node/files/backup/public
soon prints 'directory = 2.9 MiB in 7 files' backup status files --verbose

: a removal, a rename and a new mode are changes on any host
on=g cron files 'rm empty; mv public renamed'
restores files
before=$(count files)
chmod 640 disk/files/renamed $(of o files)/renamed
soon not prints $before count files
restores files
# The files are read from that snapshot.
fails_with 'are read from it' backup forget files@latest

: a job moves, and no host reads what it had before
job='set -e; [ ! -e db ] || mv db db.1; dump 40 >db; echo $night >>log
    echo $night | dd of=pages bs=4k seek=$night conv=notrunc status=none'
for on in h g o h; do
    night=$((night + 1))
    on_disk moves "$job"
    by_itself moves "$job; echo >../commit"
    restores moves
    for host in h g o; do is_like disk/moves $(of $host moves); done
done
soon has_health ok moves

: while one host writes, the others read and remove the stored files
on=h by_itself shared 'for file in 1 2 3; do echo $file >$file; done; echo >../commit'
exec 7>$(of h shared)/4
echo 4 >&7
queued /backup/node/shared 1
for host in o g; do
    d=$(of $host shared)
    holds $d/3 3
    for refused in "cat $d/4" "cp half $d/5" "tee -a $d/3" "tee $d/../commit"; do
        fails_with busy $refused <<<text
    done
done
rm $(of o shared)/1 $(of g shared)/2
exec 7>&-
stored shared
equal "$(restored shared)" '3:3 4:4'
never prints suspect states shared

: a host dies in the middle of three copies
chown 1001 $nodes/wal{,/backup}
archive() { as 1001 sh -c 'test ! -f $0/$1 && cp segments/$1 $0/$1 && echo >$0/../commit' $(of $1 wal) $2; }
mkdir segments
for segment in 1 2 3 4; do head -c 200k /dev/urandom >segments/$segment; done
for segment in 1 2 3; do archive g $segment; done
for name in dead returns; do on=g adding $name 'echo good >old' 2>/dev/null; done

copy='exec 3>old 4>cut; echo half >&3; echo half >&4; touch $work/$0.begun; exec sleep 600'
keepfs backup store dead --add --at g -- sh -c "cd \$KEEPFS_BACKUP_DIR; $copy" dead &>/dev/null &
copies=$!
sh -c "cd $(of g returns); $copy" returns & copies+=" $!"
soon test -e dead.begun -a -e returns.begun
lose g
kill $copies
for name in dead returns; do soon queued /backup/node/$name 0; done

for segment in 1 2 3; do as 1001 cmp segments/$segment $(of o wal)/$segment; done
archive o 4
restores wal $(of h wal)

holds $(of o dead)/old good
fails_with busy cat $(of o dead)/cut
on=o adding dead 'echo next >new' 2>/dev/null
equal "$(restored dead)" 'new:next old:good'
grep -qw cut restore.out
soon has_health failed dead
on=o adding dead 'echo again | tee old >cut' 2>/dev/null
soon has_health ok dead

: back again, it stores the files that nobody has written since
observe
soon has_states returns 'complete suspect'
equal "$(cat $(newest_files returns)/{old,cut} | xargs)" 'half half'
equal "$(restored returns)" old:good
equal "$(cat $(of g dead)/{old,cut} | xargs)" 'again again'
on=g adding dead 'echo last >new' 2>/dev/null
equal "$(restored dead)" 'cut:again new:last old:again'
soon has_health ok dead
