# Installs, upgrades and purges the package under systemd. Prints a final line only on success.
set -Eeux
trap 'journalctl --no-pager -n 40; sleep 1' ERR
unit_has() { [ "$(systemctl show -P "$2" "$1")" = "$3" ]; }
fails() { ! "$@"; }
upgrade_waits() { keepfs status | grep 'a newer binary is waiting at /usr/bin/keepfs'; }
cd /root

: the package enables and starts nothing
dpkg -i keepfs_*-1_*.deb
for unit in keepfs keepfs-mount; do
    unit_has $unit UnitFileState disabled
    unit_has $unit ExecMainStartTimestampMonotonic 0
done

: without settings, the service fails once and creates no cluster
fails systemctl start keepfs
unit_has keepfs ActiveState failed
test ! -e /var/lib/keepfs/identity

: init reports a service that cannot start, and can be repeated
keepfs init --name web1 --listen 127.0.0.1 --no-start
unit_has keepfs UnitFileState disabled
printf '%s\n' 'op_timeout = "60s"' 'session_timeout = "120s"' 'mount_options = "typo"' >> /etc/keepfs.toml
fails keepfs init 2> errors
grep 'did not start' errors
sed -i /typo/d /etc/keepfs.toml
keepfs init | grep 'keepfs init --join'
unit_has keepfs UnitFileState enabled
echo kept > /keep/file

: an upgrade keeps the daemon and its locks, until a restart
pid=$(systemctl show -P MainPID keepfs)
fails upgrade_waits
keepfs lock /keep/job.lck -- dpkg -i keepfs_*-2_*.deb
unit_has keepfs MainPID "$pid"
upgrade_waits
systemctl restart keepfs
fails upgrade_waits

: a purge stops and disables the service, and keeps the key, the settings and the data
sha256sum /etc/keepfs.{key,toml} > sums
dpkg --purge keepfs
unit_has keepfs ActiveState inactive
fails mountpoint /keep
dpkg -i keepfs_*-2_*.deb
unit_has keepfs UnitFileState disabled
keepfs init
sha256sum --check sums
grep kept /keep/file

: a removal also unmounts what a failed restart has left
echo 'mount_options = "typo"' >> /etc/keepfs.toml
fails systemctl restart keepfs
grep fuse.keepfs /proc/mounts
dpkg --remove keepfs
fails grep fuse.keepfs /proc/mounts
fails grep -sx mount-keeper /proc/[0-9]*/comm

echo all of it worked
sleep 1
