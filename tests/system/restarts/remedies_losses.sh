# Three ways to lose every copy of a backup.
. "$here/remedies.sh"
nodes=o/backup/node
mkdir src $nodes/{packs,all} p/backup/node/single
echo data >src/file

echo "full path=$work/src" | tee $nodes/packs/strategy >$nodes/all/strategy
echo "full path=$work/src copies=1" >$nodes/single/strategy
for node in packs all single; do keepfs backup run $node >/dev/null; done
soon sh -c "grep -c ' ok' o/backup/matrix | grep [34] && ! grep -E 'behind|unknown' o/backup/matrix"

recover() {
    local first
    first=$(keepfs backup list "$1" --json | jq -r '.[0].snapshot')
    problem 2 "$1: no copy is intact"
    never keepfs doctor --at "$work/o" >/dev/null

    echo "$1" >src/file
    keepfs backup resume "$1"
    keepfs backup run "$1" >/dev/null
    never apply 'keepfs backup verify' "s/SNAPSHOT/$first/"
    apply 'keepfs backup forget' "s/SNAPSHOT/$first/"
    cure 'keepfs backup prune'
}

rm ?.data/backup/node/packs/data/*/*
recover packs

rm -r ?.data/backup/node/all/{data,index,snapshots}/*
recover all

kill -INT "${pid[p]}"
wait "${pid[p]}"
is_refused() { ! keepfs member replace p 2>said && grep 'only copy of single@' said; }
soon is_refused
keepfs member replace p --force 2>&1 | grep 'warning: p may have the only copy of single@'
rm -r p.data
launch p
soon grep held $nodes/single/paused
recover single
