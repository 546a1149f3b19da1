# Backups have left only the reserve on a replica's disk, and it needs a Raft snapshot.
. "$here/../backup/scenarios/common.sh"
end_p() { kill "${pid[p]}"; wait "${pid[p]}"; }
end_p
mv p.data moved
mkdir p.data
mount -t tmpfs -o size=400M,mode=700 none p.data
cp -a moved/. p.data
fallocate -l $(($(df -m --output=avail p.data | tail -n 1) - 19))M p.data/earlier-backups

# The log that p lacks is larger than its free space.
head -c 1000k /dev/urandom >content
for _ in {1..70}; do dd if=content of=o/state bs=1M status=none; done
echo new >o/config
soon sh -c 'ls o.data/snapshots/* h.data/snapshots/*'

launch p
soon timeout 3 grep new p/config
mkdir $nodes/db
backup store db <content
end_p
