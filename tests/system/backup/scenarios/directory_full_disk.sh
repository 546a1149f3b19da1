# A `backup` directory can be larger than the disk of its spool, because stored files make room.
. "$here/../backup/scenarios/stored_scripts.sh"
# Moves the directory $1 to a disk of 64 MiB.
shrink() { mv $1 whole; mount -m -t tmpfs -o size=64M,mode=700 none $1; cp -a whole/. $1; rm -r whole; }
stop
kill "${pid[o]}"
wait "${pid[o]}"
mkdir -p h.data/spool
shrink h.data/spool
shrink o.data
launch o
soon is_ready o
start
directories of-h of-o

# These files take next to no room in a repository.
for on in h o; do
    for file in {1..8}; do
        script="head -c 12M /dev/zero | tr '\\0' $file >$file"
        on_disk of-$on "$script"
        adding of-$on "$script" 2>said || fail "$on, file $file: $(<said)"
    done
    is_like disk/of-$on $on/backup/node/of-$on/backup
    restores of-$on
done

: files that are not stored stay, so a run can fill the disk
on=h fails_with 'No space left' adding of-h "head -c 70M /dev/zero | tr '\\0' x >1"
soon has_health failed of-h
restores of-h
on=h adding of-h "head -c 12M /dev/zero | tr '\\0' 1 >1" 2>/dev/null
restores of-h

: the warning of a full disk has the size of the spool
exec 7>$nodes/of-o/backup/open
head -c 20M /dev/zero >&7
has_warned() {
    local free=$(df --output=avail -k o.data | tail -n 1)
    ((free < 5500)) || head -c $((free - 5000))k /dev/zero >>o.data/other
    prints '`backup` directories take 20' keepfs status o
}
soon has_warned
