# No replica evicts a copy while another is being removed, even one that the other has taken over.
. "$here/../backup/scenarios/common.sh"
KEEPFS_GRACE=1s relaunch
node moved 'stream copies=1' o
echo 1 | backup store moved
node slow 'stream copies=1' h
head -c 7M /dev/urandom | at=h backup store slow
echo 'stream copies=1 bandwidth=256KiB/s' >$nodes/slow/strategy

keepfs member --at o.data remove h 2>said &
removal=$!
soon grep -q 'handing over' said
echo h >$nodes/moved/host
soon compgen -G 'h.data/backup/node/moved/snapshots/*'
wait $removal

never grep 'backup of moved: evicted' o.log
wait "${pid[h]}" || :
rm -r h.data
equal "$(backup restore moved -)" 1
