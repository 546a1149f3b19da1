# Two hosts that only mount the tree have one name, and write to one node.
. "$here/../backup/scenarios/machines.sh"
stream() { on "$1" sh -c "echo $1 $RANDOM >$1/backup/node/$2/backup"; }
kept() { backup prune "$1" >/dev/null; grep -c ^stays "$nodes/$1/prune"; }

node shared 'stream keep="last 1"'
node single 'stream keep="last 1"'
machine east db1.east.test
machine west db1.west.test

for host in east west west east west; do stream $host shared; done
equal "$(kept shared)" 2
soon grep west $nodes/shared/backup
never prints outsider backup list shared
never prints 'not backed up' on west keepfs status

# Jobs that each enroll anew are pruned.
for job in job1 job2 job3; do
    machine $job db1.east.test
    stream $job shared
    retire $job
done
equal "$(kept shared)" 2

# The last stream of a lost host stays.
stream east single
retire east
stream west shared
equal "$(kept shared)" 2

# A host that follows another with a new certificate is the same writer.
machine new db1.east.test
stream new single
equal "$(kept single)" 1

# Under root squashing, a host still reads its own stream after another has taken its name.
machine owner db1.north.test --backups
echo '*' >$nodes/single/readers
setfattr -n user.keepfs.root_squash -v 1 o
chmod 600 $nodes/single/backup
soon not on new cat new/backup/node/single/backup
chmod 644 $nodes/single/backup
soon on new grep new new/backup/node/single/backup
