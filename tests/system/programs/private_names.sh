# No report tells a user a name in a directory that the user may not list.
as_user() { setpriv --reuid 1000 --regid 1000 --groups 9 "$@"; }
hold() { exec {descriptor}>>"o/$1"; flock $descriptor; }
reports() {
    for file in h/.keepfs/*; do "$@" cat $file; done
    "$@" keepfs locks h
    "$@" keepfs locks --json h
    "$@" keepfs status h || :
    for name in locks locks.json; do "$@" getfattr --only-values -n user.keepfs.$name h; done
}
names() { grep -oE '(secret|plain)-[a-z]+' | sort -u | xargs; }

mkdir -m 700 o/closed o/closed/volume o/tickets; mkdir -m 711 o/unlisted
mkdir o/closed/below; chmod 755 o/closed/volume; install -d -g 9 -m 750 o/team
keepfs role o/tickets lock; touch o/tickets/secret-ticket
for file in plain-top team/plain-team unlisted/secret-unlisted closed/secret-closed \
    closed/below/secret-below closed/volume/secret-volume; do hold $file; done
install -o 1000 /dev/null o/unlisted/plain-own; exec 3<o/unlisted/plain-own; as_user flock 3
sync h

equal "$(reports as_user | names)" 'plain-own plain-team plain-top'
equal "$(reports env | names | wc -w)" 8
equal "$(as_user grep -c holder h/.keepfs/locks)" 8
equal "$(setpriv --reuid 1001 --regid 1001 --clear-groups cat h/.keepfs/locks | names)" plain-top

# A user who can reach a path gets its locks, and no other is told that there are none.
equal "$(as_user keepfs locks h/unlisted/secret-unlisted | names)" secret-unlisted
for name in secret-closed absent; do fails_with denied as_user keepfs locks h/closed/$name; done
mkdir volume; mount --bind h/closed/volume volume
equal "$(as_user keepfs locks volume | names)" secret-volume
umount volume

# An undo answers alike, whether a name exists or not.
zxid=$(attribute zxid o); touch o/closed/new; mkdir -m 700 o/gone; touch o/gone/old
later=$(attribute zxid o); rm -r o/gone
for name in secret-closed new absent below/absent; do
    fails_with 'must be able to read' as_user keepfs undo --to $zxid h/closed/$name
done
for name in old absent; do
    fails_with 'must be able to read' as_user keepfs undo --to $later h/gone/$name
done

# The status keeps its verdict if the backups are private.
mkdir o/backup/node/secret-node
echo 'full command=false' >o/backup/node/secret-node/strategy
soon as_user grep secret-node h/.keepfs/status
chmod 700 o/backup; sync h
equal "$(as_user cat h/.keepfs/status{,.json} | names)" ''
as_user grep 'backup of a node that you may not see' h/.keepfs/status
grep secret-node h/.keepfs/status
