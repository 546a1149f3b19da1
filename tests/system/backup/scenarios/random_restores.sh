# Runs the property test of restores with each of $SEEDS.
. "$here/../backup/scenarios/common.sh"
restart --backups
for seed in $SEEDS; do python3 "$scenarios/random_trees.py" restores "$seed"; done
