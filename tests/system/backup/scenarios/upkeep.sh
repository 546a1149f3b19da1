# Prunes and repairs reach every node of a fleet, also across a restart.
. "$here/../backup/scenarios/common.sh"

# More nodes than one round of the reconciler visits.
for number in {1..40}; do mkdir $nodes/n$number; echo $number >$nodes/n$number/backup; done
all_report() { [ "$(cat $nodes/n*/status | grep -c '^copies = o=ok')" = 40 ]; }
all_have_config() { [ "$(ls o.data/backup/node/n*/config | wc -l)" = 40 ]; }
soon all_report
rm o.data/backup/node/n*/config
soon all_have_config

mkdir $nodes/db
for _ in 1 2 3; do backup store db -- head -c 1M /dev/urandom; done
echo 'stream keep="last 1"' >$nodes/db/strategy
planned=$(backup prune db --dry-run | grep '^frees = 2')
equal "$(backup prune db | grep ^frees)" "$planned"

# The time of the last reclaim outlasts the daemon.
backup store db -- head -c 1M /dev/urandom
echo h >$nodes/db/host
soon grep 'no replica is called' $nodes/db/status
sed 's/"reclaimed": "..../"reclaimed": "2020/' $nodes/db/.history >history
cp history $nodes/db/.history
relaunch
echo o >$nodes/db/host
soon grep "^frees = 1" $nodes/db/prune
