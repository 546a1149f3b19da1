# A replica that cannot hand its backups over is removed only by force.
. "$here/../backup/scenarios/common.sh"
member() { keepfs member --at o.data "$@"; }
is_member() { member list --json | jq -e "any(.name == \"$1\")" >/dev/null; }
is_down() { member list --json | jq -e "any(.name == \"$1\" and (.reachable | not))"; }

node single 'stream copies=1' h
node shared stream h
only=single@$(echo 1 | at=h backup store single --json | jq -r .snapshot)
echo 2 | at=h backup store shared

: the other disks are full
repository=$(basename "$(readlink h.data/backup/node/single)")
for other in o p; do mount -m -t tmpfs -o size=4k none $other.data/backup/repository/$repository; done
fails_with "h may have the only copy of $only (" member remove h
is_member h
holds $nodes/single/host h
umount -l {o,p}.data/backup/repository/$repository

: the tree has no room for the announcement, which stops evictions
keepfs limits --at o.data --inodes 1000
mkdir o/full
seq -f o/full/%g 1000 | xargs touch 2>/dev/null || :
fails_with 'may have evicted copies' member remove p
rm -r o/full
# Removed files count toward the limit until every host has released them.
has_room() { (($(keepfs limits --at o.data | sed -n 's/^inodes used *//p') < 100)); }
soon has_room

: it is down
stop
soon is_down h
soon touch -a o
for way in remove replace; do fails_with "$only (it is down)" member $way h; done
never prints shared@ member remove h
start

: it alone has a key
mkdir vault && echo 3 >vault/f
node vault "full path=$work/vault key=host" h
soon backup run vault
fails_with 'keepfs backup key recovery-key vault' member remove h
at=h.data backup key recovery-key vault >/dev/null

: a task does not move to the files of another host
member remove h 2>said
grep 'warning: vault has no host now' said
holds $nodes/vault/host h
wait "${pid[h]}" || :
rm -r h.data
# The manifest names the receiver, in case that dies before it reports its copy.
receiver=$(sed -n 's/.*single: handed over to //p' said)
backup list single --json | jq -e ".[0].copies | any(. == \"$receiver\")"
equal "$(backup restore single -) $(backup restore shared -)" '1 2'

: force still saves what it can
node last 'stream copies=1' p
echo 4 | at=p backup store last
member replace p --force
equal "$(backup restore last -)" 4
