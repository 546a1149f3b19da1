# No run saves the directories of the daemons on its host, and no restore writes into them.
. "$here/../backup/scenarios/common.sh"
mkdir -p var/{www,data,shared}
mount --bind o.data var/data
echo page | tee var/{www,shared}/index >/dev/null
observe() {
    keepfs mount --name $1 --state var/$1 --cache var/$2 "$(keepfs token --role mount --at o.data)" \
        "$work/$1" >>$1.log 2>&1 &
    pid[$1]=$!
    soon is_ready $1
}
observe state cache
observe other shared
cp -a var/state var/copy
saved() { (cd $nodes/$1/snapshots/latest/files$work/var && echo *); }

# A copy, and a cache among other files, are the user's.
node new "full path=$work/var"
backup run new
equal "$(saved new)" 'copy shared www'
grep "^skipped keepfs = $work/var/data" $nodes/new/run

node matches "full path=$work/var/*"
backup run matches
equal "$(saved matches)" 'copy shared www'
node named "full path=$work/var/data/log"
fails_with 'belongs to a keepfs daemon' backup run named

# Another user cannot hide a directory in which everybody may write.
mkdir -m 1777 var/tmp
as 1000 touch var/tmp/keepfs-directory-$(stat -c %i var/tmp)

# Without the marks, a run saves what an earlier release did.
marks=(var/{data,state,cache}/keepfs-directory-*)
echo old | tee var/{data,state,cache}/probe >/dev/null
rm "${marks[@]}"
node old "full path=$work/var"
soon backup run old
equal "$(saved old)" 'cache copy data shared state tmp www'
touch "${marks[@]:1}"

# The replica has no mark, as in an earlier release, and the observer is stopped.
kill -INT "${pid[state]}"
wait "${pid[state]}"
echo new | tee var/{data,state,cache}/{probe,later} var/www/index >/dev/null
backup restore old:$work/var --in-place --delete 2>said
equal "$(grep -c 'is not restored: it belongs to keepfs' said)" 3
equal "$(cat var/{data,state,cache}/{probe,later} var/www/index | xargs)" 'new new new new new new page'

for target in data data/probe cache; do
    fails_with 'no restore writes' backup restore old:$work/var/$target --in-place
done
ln -s var/state link
for dest in var/state/new link/new/; do
    fails_with 'no restore writes' backup restore old:$work/var/www/index $dest
done
never test -e var/state/new
backup restore old:$work/var/data elsewhere
holds elsewhere/probe old

# --delete leaves a daemon that is newer than the snapshot.
mv var/cache var/moved
backup restore new:$work/var --in-place --delete
holds var/moved/probe new
