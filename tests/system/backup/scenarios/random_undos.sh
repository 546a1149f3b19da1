# Runs the property test of undos with each of $SEEDS.
. "$here/../backup/scenarios/common.sh"

for seed in $SEEDS; do python3 "$scenarios/random_trees.py" undos "$seed"; done
