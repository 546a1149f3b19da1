# The status shows what waits for the grace period, and `free` deletes just that on every holder.
. "$here/../backup/scenarios/common.sh"
megabytes() { backup status "$1" --json | jq -r '.[0].space | map(. / 1e6 | floor) | join(" ")' || :; }
has_space() { [ "$(megabytes "$1")" = "$2" ]; }
on_disks() { echo $(for it in h o p; do du -Lsb $it.data/backup/node/$1/data | awk '{print int($1 / 1e6)}'; done); }
are_on_disks() { [ "$(on_disks "$1")" = "$2" ]; }

node db stream
node private 'stream key=host'
node other stream
for round in 1 2 3 4; do
    head -c 1M /dev/urandom >dump$round
    for name in db private other; do cp dump$round $nodes/$name/backup; done
done
first=$(backup list db --json | jq -r '.[0].snapshot')
second=$(backup list db --json | jq -r '.[1].snapshot')
soon has_space db '4 0'

for name in db other; do echo 'stream keep="last 1"' >$nodes/$name/strategy; backup prune $name; done
echo 'stream key=host keep="last 1"' >$nodes/private/strategy
soon has_space db '4 3'
backup status | grep -E '^db .* 4\.0 MiB +3\.0 MiB '
backup hold db@$first
fails_with --yes backup free db </dev/null
fails_with 'there is no typo' backup free typo --yes
prints 'nothing was freed' script -qc 'keepfs backup --at o.data free db' /dev/null <<<n

# A reader of a marked snapshot, and a writer, each on another replica.
exec 4<h/backup/node/db/snapshots/${second%-*}-full-${second##*-}/stream
head -c 1 <&4 >start
fails_with 'h: a snapshot is being read' backup free db --yes
cat start - <&4 | cmp - dump2
exec 4>h/backup/node/db/backup
cat dump4 >&4
fails_with 'h: a backup or a prune is under way' backup free db --yes
exec 4>&-
soon are_on_disks db '4 4 4'

script -qec 'keepfs backup --at h.data free db' /dev/null <<<y
equal "$(on_disks db), $(megabytes db), $(count db)" '2 2 2, 2 0, 2'
for at in {h,o,p}.data; do
    backup restore db - | cmp - dump4
    backup restore db@$first - | cmp - dump1
done
unset at

backup free private --yes
equal "$(on_disks private), $(on_disks other)" '1 1 1, 4 4 4'
backup restore private - | cmp - dump4

# With --purge, a forgotten file leaves the disks, although it shares a pack with data that stays.
mkdir source
echo hunter2 >source/secret
head -c 1M /dev/urandom >source/large
node files "full path=$work/source period=1w"
backup run files
leaked=$(backup list files --json | jq -r '.[].snapshot')
pack=$(cd o.data; find -L backup/node/files/data -type f -size +1M)
rm source/secret
backup run files
for snapshot in $leaked; do backup forget files@$snapshot; done
backup free files --yes
test -f "o.data/$pack"
backup free files --yes --purge
for host in h o p; do not test -e "$host.data/$pack"; done
backup verify files

copies=$(echo {h,o,p}.data/backup/node/$(readlink o.data/backup/node/db))
backup hold db@$first --release
backup delete db
has_space db '2 2'
backup free db --yes
for path in $copies $nodes/db; do soon not test -e $path; done

# Without its host, a node is not pruned. A mark then counts only if the rules still agree.
echo p >$nodes/other/host
kill "${pid[p]}"
wait "${pid[p]}"
echo nobody >$nodes/other/host
echo 'stream keep=all' >$nodes/other/strategy
fails_with 'p: freed 0 B; the rest waits: the replica is down' backup free other --yes
equal "$(count other)" 4
backup restore "other@$(backup list other --json | jq -r '.[0].snapshot')" - | cmp - dump1
backup delete other
fails_with 'cannot free the deleted node other while p is down' backup free other --yes
