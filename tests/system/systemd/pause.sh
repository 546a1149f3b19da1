# Pauses the holders of locks under systemd. Prints a final line only if every step succeeded.
set -Eeux
trap 'journalctl --no-pager -n 40; sleep 1' ERR
soon() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done 2>/dev/null; false; }
unit_has() { [ "$(systemctl show -P "$2" "$1")" = "$3" ]; }
is_frozen() { grep -qx 'frozen 1' $slice/$1.service/*/cgroup.events; }
slice=/sys/fs/cgroup/system.slice

keepfs key > /etc/keepfs.key
cat > /etc/keepfs.toml <<END
name = "web1"
data = "/var/lib/keepfs"
listen = "127.0.0.1:7411"
mount = "/srv/keep"
key = "/etc/keepfs.key"
bootstrap = ["web1=127.0.0.1:7411"]
lost_lock = "stop"
END
systemctl start keepfs
for unit in stays leaves; do
    job="trap : TERM; while :; do : >/run/$unit; sleep 1; done"
    printf '%s\n' [Service] "ExecStart=flock /srv/keep/$unit sh -c '$job'" TimeoutStopSec=2 \
        > /run/systemd/system/$unit.service
    systemctl start $unit
    soon test -e /run/$unit
done
main=$(systemctl show -P MainPID stays)

: systemd does not notice a pause, and can stop a unit during it
systemctl kill -s STOP keepfs
for unit in stays leaves; do soon is_frozen $unit; done
rm /run/stays /run/leaves
systemctl daemon-reload
unit_has stays SubState running
unit_has stays FreezerState running
systemctl stop leaves
test ! -e /run/stays -a ! -e /run/leaves

: the other unit continues in its own cgroup, although the guard has crashed
kill -9 $(< $slice/keepfs-guards/cgroup.procs)
systemctl kill -s CONT keepfs
soon test -e /run/stays
soon grep -x $main $slice/stays.service/cgroup.procs
soon flock -n /srv/keep/leaves true
soon sh -c "! find $slice -name '*-paused-*' | grep ."
unit_has stays MainPID $main

: the guard outlives a kill of the whole service
systemctl kill -s KILL keepfs
soon unit_has stays MainPID 0
echo all of it worked
sleep 1
