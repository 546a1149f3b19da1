# Another host displaces no snapshot by runs, and reads no dump if its root is squashed.
. "$here/../backup/scenarios/common.sh"
mkdir src $nodes/{db,own}
echo 1 >src/f
node site "full path=$work/src"
echo auto >h/backup/node/site/run

printf '%s\n' full "path = $work/src" 'keep = last 2' full "path = $work/src" 'name = again' \
    >$nodes/site/strategy
fails_with 'Permission denied' eval 'echo auto >h/backup/node/site/run'
setfattr -n user.keepfs-trust -v h $nodes/site
echo auto >h/backup/node/site/run
equal "$(count site)" 3

cp src/f $nodes/db/backup
cp src/f h/backup/node/own/backup
echo "*" | tee $nodes/{db,own}/readers
setfattr -n user.keepfs.root_squash -v 1 o
fails_with 'Permission denied' cat h/backup/node/db/backup
never cat h/backup/node/db/snapshots/latest/stream
holds h/backup/node/own/backup 1
