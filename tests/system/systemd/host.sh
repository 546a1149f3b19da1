# Operates keepfs on a host with systemd. Prints a final line only if every step succeeded.
set -Eeux
trap 'journalctl --no-pager -n 40; sleep 1' ERR
soon() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done 2>/dev/null; false; }
has_content() { [ "$(cat "$1")" = "$2" ]; }
unit_has() { [ "$(systemctl show -P "$2" "$1")" = "$3" ]; }

: the unit is ready once the tree is mounted, and its status names the leader
keepfs key > /etc/keepfs.key
cat > /etc/keepfs.toml <<END
name = "web1"
data = "/var/lib/keepfs"
listen = "127.0.0.1:7411"
mount = "/srv/keep"
key = "/etc/keepfs.key"
bootstrap = ["web1=127.0.0.1:7411"]
END
systemctl start keepfs
test -d /srv/keep/lock
soon unit_has keepfs StatusText 'web1 leads; 1 of 1 replicas reachable'
mkdir /srv/keep/app
echo one > /srv/keep/app/f

: a write overrides an earlier store to a shared mapping on this kernel too
python3 -c 'import mmap, os
path = "/srv/keep/mapped"
open(path, "w").write("old")
pages = mmap.mmap(os.open(path, os.O_RDWR), 3)
pages[:] = b"map"
os.write(os.open(path, os.O_WRONLY), b"new")
pages.flush()'
has_content /srv/keep/mapped new

: fstab entries work for the local daemon and for observers, with and without automount
token=$(keepfs token --role mount --uses 2)
cat > /etc/fstab <<END
web1:/app /srv/app keepfs nofail,_netdev,x-systemd.requires=keepfs.service
$token:/app /srv/guest keepfs nofail,_netdev,name=guest
web1:/app /srv/asked keepfs ro,nofail,_netdev,x-systemd.requires=keepfs.service,x-systemd.automount
$token:/app /srv/idle keepfs ro,nofail,_netdev,name=idle,x-systemd.automount,x-systemd.idle-timeout=2
END
systemctl daemon-reload
systemctl start srv-{app,guest}.mount srv-{asked,idle}.automount
for point in app guest asked idle; do has_content /srv/$point/f one; done
for point in asked idle; do touch /srv/$point/f 2>&1 | grep Read-only; done

: a stopped automount stays unmounted until it is accessed
systemctl stop srv-asked.mount
soon unit_has srv-idle.mount ActiveState inactive
sleep 1
for point in asked idle; do
    unit_has srv-$point.mount ActiveState inactive
    has_content /srv/$point/f one
done
systemctl restart srv-{app,guest}.mount

: path units trigger on changes made through another mount
for point in guest asked; do
    printf '%s\n' [Path] PathChanged=/srv/$point/f > /run/systemd/system/$point.path
    printf '%s\n' [Service] "ExecStart=cp /srv/$point/f /run/$point" > /run/systemd/system/$point.service
done
systemctl start guest.path asked.path
echo written > /srv/keep/app/f
for point in guest asked; do
    soon has_content /run/$point written
    soon unit_has $point ActiveState inactive
done
echo replaced > /srv/keep/app/new
mv /srv/keep/app/new /srv/keep/app/f
for point in guest asked; do soon has_content /run/$point replaced; done

: the unit of an observer reads its token from a file
(umask 077; keepfs token --role mount > /etc/keepfs.token)
mkdir -p /etc/default
printf '%s\n' DIR=/srv/web7 'OPTIONS=--backups --name web7' > /etc/default/keepfs-mount
systemctl start keepfs-mount
has_content /srv/web7/app/f replaced
soon test -s /srv/keep/backup/strategy/.observer-web7
systemctl stop keepfs-mount
unit_has keepfs-mount Result success

: a reload remounts, and a killed daemon restarts with all its mounts
umount /srv/keep
systemctl reload keepfs
soon has_content /srv/keep/app/f replaced
systemctl kill --kill-whom=main -s KILL keepfs
soon unit_has keepfs NRestarts 1
soon unit_has keepfs ActiveState active
echo again > /srv/keep/app/f
for point in app guest asked idle; do soon has_content /srv/$point/f again; done

systemctl stop keepfs srv-guest.mount srv-idle.automount
unit_has keepfs Result success
[ -z "$(findmnt -t fuse.keepfs)" ]

: the file overrides the default of the unit
echo 'persistent_mount = false' >> /etc/keepfs.toml
systemctl start keepfs
keepfs doctor --at /srv/keep | grep -F 'set `persistent_mount = true`'
echo all of it worked
sleep 1
