# A snapshot of 0.1.8 records only a name. A host that has lost that name still restores it.
. "$here/../backup/scenarios/machines.sh"
binding=o/backup/strategy/.observer-db1

machine east db1.east.test --backups
echo east >east.srv/app/f
on east keepfs backup schedule /srv/app
soon on east keepfs backup run db1
retire east

relaunch
rm $binding
machine new db1.north.test --backups
soon test -e $binding

machine east db1.east.test --backups
soon is_refused east
rm east.srv/app/f
on east keepfs backup restore db1:/srv/app --in-place
holds east.srv/app/f east
