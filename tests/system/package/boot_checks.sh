# Runs on the host of prepare_boot.sh once it has booted. Its success shuts the host down.
set -Eeux
trap 'echo "failed at line $LINENO: $BASH_COMMAND"; journalctl --no-pager -n 60; sleep 1' ERR
soon() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done 2>/dev/null; false; }
unit_has() { [ "$(systemctl show -P "$2" "$1")" = "$3" ]; }
fails() { ! "$@"; }
is_locked() { flock -n -E 0 "$1" false; }
ask_doctor() { keepfs doctor --at /keep | tee /run/findings; }
doctor_says() { grep -F "$1" /run/findings; }
unit_processes() { for pid in $(< $cgroup/cgroup.procs); do cat /proc/$pid/comm || true; done; }
has() { [ "$(unit_processes | grep -cx "$2")" = "$1" ]; }
cgroup=/sys/fs/cgroup/system.slice/keepfs.service

: everything has started, in order
journalctl -b | fails grep 'ordering cycle'
for unit in early keepfs app app-reload old-reload.path srv-extra.mount; do soon unit_has $unit ActiveState active; done
soon test -e /keep/cron-started
soon test -s /keep/log
ask_doctor
doctor_says 'the bare directory is sealed'
doctor_says 'keepfs.service keeps the mount'

: an observer holds a lock, in a process that outlasts the services at shutdown
(umask 077; keepfs token --role mount > /etc/keepfs.token)
printf '%s\n' DIR=/srv/web7 'OPTIONS=--name web7 --config /etc/timeouts.toml' > /etc/default/keepfs-mount
systemctl start keepfs-mount
systemd-run -p DefaultDependencies=no flock /srv/web7/held.lck sleep infinity
soon is_locked /keep/held.lck

: programs, locks, an fstab mount and watchers carry on over an upgrade
app=$(systemctl show -P MainPID app)
cd /srv/extra
dpkg -i /root/keepfs_*-2_*.deb
systemctl restart keepfs-mount
systemctl restart keepfs
keepfs status web1 | fails grep 'newer binary'
is_locked app.lck
is_locked held.lck
lines=$(($(wc -l < log) + 2))
soon grep -x $lines log
head -n $lines log | cmp - <(seq $lines)
unit_has app MainPID "$app"
echo upgraded > app.conf
soon grep upgraded /run/app.conf
soon grep upgraded /run/old.conf

: after a crash the working directory is intact, and nothing is left over
systemctl stop app app-reload old-reload.path
sleep 600 &
echo $! > $cgroup/cgroup.procs
systemctl kill --kill-whom=main -s KILL keepfs
soon unit_has keepfs NRestarts 1
soon unit_has keepfs ActiveState active
grep upgraded app.conf
unit_processes | fails grep -x sleep
# The old helpers exit, and the new ones name themselves, while the daemon already serves.
soon has 2 mount-keeper
# The observer has a guard too.
cgroup=${cgroup%/*}/keepfs-guards soon has 3 lock-guard

: the units outlive a greedy child, and any number of starts
for setting in OOMPolicy=continue ManagedOOMPreference=omit TasksMax=infinity StartLimitIntervalUSec=0; do
    [ "$(systemctl show -p "${setting%=*}" keepfs keepfs-mount | grep -cx "$setting")" = 2 ]
done
daemon=$(systemctl show -P MainPID keepfs)
echo $(($(< $cgroup/memory.current) + 200000000)) > $cgroup/memory.max
mkdir backup/node/greedy
echo 'full before="cat /proc/self/oom_score_adj > /run/score" command="tail /dev/zero"' > backup/node/greedy/strategy
fails keepfs backup run greedy --at /keep
echo max > $cgroup/memory.max
grep -x 'oom_kill [1-9]' $cgroup/memory.events
[ "$(< /run/score) $(< /proc/$daemon/oom_score_adj)" = '0 -500' ]
soon sh -c 'journalctl -u keepfs | grep "OOM killer"'
unit_has keepfs ActiveState active
unit_has keepfs MainPID "$daemon"

: doctor finds wrong units
cd /run/systemd/system
mkdir keepfs.service.d
printf '%s\n' [Service] KillMode=mixed OOMPolicy=stop > keepfs.service.d/wrong.conf
printf '%s\n' [Unit] {Requires,After}=keepfs.service [Path] PathChanged=/keep/x Unit=cron.service > wrong.path
systemctl daemon-reload
systemctl start wrong.path
ask_doctor
doctor_says 'a restart of keepfs.service ends the mount'
doctor_says 'keepfs.service stops if a backup command'
doctor_says 'wrong.path restarts whenever'
doctor_says 'wrong.path and keepfs.service make an ordering cycle'
systemctl stop wrong.path
rm -r keepfs.service.d wrong.path
systemctl daemon-reload

: the shutdown finds the mounts in use, and must close the session of the observer
systemctl start app app-reload old-reload.path
systemd-run -p DefaultDependencies=no -p WorkingDirectory=/keep sleep infinity
is_locked /keep/held.lck
systemd-run --remain-after-exit -p After=keepfs.service -p Before=keepfs-mount.service \
    -p StandardOutput=file:/dev/console -p 'ExecStop=/bin/flock -w 10 /keep/held.lck echo the lock is free' true
echo all of it worked
