# Two hosts have one short name. No command on the second acts on the first.
. "$here/../backup/scenarios/machines.sh"
restore=(keepfs backup restore db1:/srv/app --in-place)
schedule=(keepfs backup schedule /srv/app)

machine east db1.east.test --backups
echo east >east.srv/app/f
on east "${schedule[@]}"
soon on east keepfs backup run db1

# A host that only mounts the tree has no warning, and may ask for the other's backup.
machine west db1.west.test
echo west >west.srv/app/f
fails_with --name on west "${schedule[@]}"
on west keepfs backup run db1
never is_refused west
fails_with .observer-db1 on west "${restore[@]}"
holds west.srv/app/f west
retire west

machine west db1.west.test --backups
is_refused west
never is_refused east
fails_with --name on west "${schedule[@]}"
fails_with --name on west keepfs backup run db1
fails_with --allow-other-host on west "${restore[@]}"
holds west.srv/app/f west
on west keepfs backup run db1 --allow-other-host
on west "${restore[@]}" --allow-other-host
holds west.srv/app/f east
retire west

# The name of a replica.
machine twin o --backups
is_refused twin
fails_with --name on twin "${schedule[@]}"
mkdir local && echo o >local/f
backup schedule "$work/local"
soon backup run o
fails_with --allow-other-host on twin keepfs backup restore "o:$work/local" --in-place
retire twin

# A second certificate on the same machine is no other host.
on east "${restore[@]}" --cluster "$fleet" --state east.client
on east keepfs backup run db1 --cluster "$fleet" --state east.client
on east keepfs mount --state second.data "$fleet" "$work/second" >second.log 2>&1 &
soon grep -x ready second.log
on east "${schedule[@]}" --at second
on east keepfs stop second

# The same holds for a user who cannot read the mount's certificate.
machine west db1.west.test --backups
mkdir -m 777 clients
as_user=(setpriv --reuid 1000 keepfs backup run db1 --cluster "$fleet" --state)
on east "${as_user[@]}" clients/east
fails_with --name on west "${as_user[@]}" clients/west
retire west

# A container on that machine sees none of its daemons.
on east unshare --mount bash -ec 'umount -l east; mount -t tmpfs none /run; exec "$@"' - \
    keepfs backup run db1 --cluster "$fleet" --state east.client

# The second host is refused while the first is down too.
retire east
machine west db1.west.test --backups
fails_with --allow-other-host on west "${restore[@]}"
retire west

# A renamed host keeps its certificate.
machine east renamed.test --backups
on east "${restore[@]}"
soon on east keepfs backup run db1

# A reinstalled host gets the name once the operator says so, even if the old one has just died.
machine new db1.north.test --backups
is_refused new
fails_with 'If this host replaces it' on new "${restore[@]}"
kill -KILL "${pid[east]}"
rm o/backup/strategy/.observer-db1
soon not is_refused new
on new "${restore[@]}"
holds new.srv/app/f east

# The former owner still restores its own snapshots.
machine east db1.east.test --backups
is_refused east
on east "${restore[@]}"

# restic records the full name.
mkdir $nodes/clients
KEEPFS_RESTIC_LISTEN=8000 relaunch
mount --bind east.srv /srv
as_client clients backup --host db1.west.test /srv/app
soon fails_with 'those of db1.west.test' on east keepfs backup restore clients:/srv/app --in-place
soon fails_with 'those of db1.west.test' on new keepfs backup restore clients:/srv/app --in-place
for name in db1 db1.east.test; do
    mkdir $nodes/$name-client
    as_client $name-client backup --host $name /srv/app
    soon on east keepfs backup restore $name-client:/srv/app --in-place
done
