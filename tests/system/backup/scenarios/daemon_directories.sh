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
never grep ^warning $nodes/{new,photos}/run
node named "full path=$work/var/data"
prints "var/data is a keepfs daemon's directory" backup run named
equal "$(health named)" warning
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
mkdir -p srv/{own,team,tmp,blank,text}
echo root | tee srv/{own,team,tmp,blank,text}/{log,ledger} >/dev/null
touch srv/{team,blank}/empty
chown 1000 srv/{own,blank,text} srv/own/ledger
chgrp 500 srv/team && chmod 2775 srv/team
chmod 1777 srv/tmp
mark() { echo srv/$1/keepfs-directory-$(stat -c %i srv/$1); }
as 1000 touch $(mark own) $(mark tmp)
as 1000 mv srv/team/empty $(mark team)
as 1000 mv srv/blank/empty $(mark blank)
printf %s "$(basename $(mark text) | tr 0-9 1-90)" >srv/text/other
as 1000 mv srv/text/other $(mark text)
node users "full path=$work/srv"
backup run users
echo defaced | tee srv/*/{log,ledger} srv/own/extra >/dev/null
backup restore users:$work/srv --in-place --delete
equal "$(cat srv/*/{log,ledger} | grep -cx root)" 10
never test -e srv/own/extra
as 1000 rm -f srv/own/log
backup restore users:$work/srv --in-place
holds srv/own/log root

# --delete spares what a run left out, even if the mark is no longer valid.
as 1000 touch srv/own/history
backup run users
chmod g+w srv/own
backup restore users:$work/srv --in-place --delete
test -e srv/own/history
chmod g-w srv/own

# Thousands of reserved names stop neither --delete nor the guard for dropped directories.
mkdir srv/db && echo rows >srv/db/f
seq 300000 >srv/tmp/large
seq -f srv/own/keepfs-directory-%0230g 4500 | as 1000 xargs touch
node many "full path=$work/srv one_file_system=yes"
backup run many
touch srv/db/stale
backup restore many:$work/srv --in-place --delete &>said
never test -e srv/db/stale
equal "$(ls srv/own | grep -c ^keepfs-)" 4501
mount -t tmpfs none srv/db
prints 'srv/db is no longer saved' backup run many

# The mark of root's daemon in a user's directory covers the files of both.
mkdir srv/lent
chown 1000 srv/lent
umask 077
keepfs serve --name lent --data srv/lent --key key --listen 127.0.0.1:7004 \
    --bootstrap lent=127.0.0.1:7004 >>lent.log 2>&1 &
pid[lent]=$!
umask 022
soon test -s $(mark lent)
equal "$(stat -c %a $(mark lent))" 644
as 1000 touch srv/lent/keepfs.log
node lent "full path=$work/srv exclude=own"
backup run lent
equal "$(ls -A $nodes/lent/snapshots/latest/files$work/srv/lent)" ''
kill -INT "${pid[lent]}"
wait "${pid[lent]}"
echo new >srv/lent/killed
backup restore lent:$work/srv --in-place --delete
holds srv/lent/killed new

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
