# No run saves the files of the daemons on its host, and no restore writes into them.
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
saved() { (cd $nodes/$1/snapshots/latest/files$work/var && echo ${2:-*}); }

# A copy is the user's, and so are other files in a daemon's directory.
mkdir var/data/photos var/shared/backup
echo only | tee var/data/photos/p var/shared/{backup/f,diary.journal} >/dev/null
node new "full path=$work/var"
backup run new
equal "$(saved new 'data/* state/* cache/*')" 'data/photos state/* cache/*'
equal "$(saved new 'shared/* copy/cert*')" \
    'shared/backup shared/diary.journal shared/index copy/certificate'
grep "^skipped keepfs = $work/var/data/log" $nodes/new/run

node photos "full path=$work/var/data/photos"
backup run photos
rm -r var/data/photos
backup restore new:$work/var/data --in-place
holds var/data/photos/p only
rm -r var/data/photos

node matches "full path=$work/var/*"
backup run matches
equal "$(saved matches)" 'copy shared www'
for path in data data/log; do
    node ${path#*/} "full path=$work/var/$path"
    fails_with 'belongs to a keepfs daemon' backup run ${path#*/}
done

# A user's mark hides nobody else's files, and stops no restore of them.
mkdir -p srv/{own,team,tmp}
echo root | tee srv/{own,team,tmp}/{log,ledger} >/dev/null
touch srv/team/empty
chown 1000 srv/own srv/own/ledger
chgrp 500 srv/team && chmod 2775 srv/team
chmod 1777 srv/tmp
mark() { echo srv/$1/keepfs-directory-$(stat -c %i srv/$1); }
as 1000 touch $(mark own) $(mark tmp)
as 1000 mv srv/team/empty $(mark team)
node users "full path=$work/srv"
backup run users
echo defaced | tee srv/*/{log,ledger} srv/own/extra >/dev/null
backup restore users:$work/srv --in-place --delete
equal "$(cat srv/*/{log,ledger} | xargs)" 'root root root root root root'
never test -e srv/own/extra

# Without the marks, a run saves what an earlier release did.
marks=(var/{data,state,cache}/keepfs-*)
probes=(var/{data,state}/log.new var/cache/00000000000000000000.partial)
echo old | tee "${probes[@]}" var/{data/probe,state/refused} >/dev/null
rm "${marks[@]}"
node old "full path=$work/var"
soon backup run old
equal "$(saved old '*/log.new')" 'data/log.new state/log.new'
touch "${marks[@]:1}"

# The replica has no mark, as in an earlier release, and the observer is stopped.
kill -INT "${pid[state]}"
wait "${pid[state]}"
probes+=(var/data/later var/state/killed)
echo new | tee "${probes[@]}" var/www/index >/dev/null
rm -f var/state/refused
backup restore old:$work/var --in-place --delete 2>said
for path in data state/certificate state/refused; do
    grep "var/$path is not restored: it belongs to keepfs" said
done
equal "$(cat "${probes[@]}" var/www/index | xargs)" 'new new new new new page'
never test -e var/state/refused

for target in data data/probe cache state/certificate; do
    fails_with 'no restore writes' backup restore old:$work/var/$target --in-place
done
ln -s var/state link
for dest in var/state/refused link/refused/; do
    fails_with 'no restore writes' backup restore old:$work/var/www/index $dest
done
never test -e var/state/refused
backup restore old:$work/var/data elsewhere
holds elsewhere/probe old

# --delete leaves a daemon that is newer than the snapshot.
mv var/state var/moved
backup restore new:$work/var --in-place --delete
holds var/moved/killed new
