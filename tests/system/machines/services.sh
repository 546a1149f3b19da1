# The units of examples/systemd/ need no operator after any kind of outage.
hosts web1 web7
replicas web1
observer web7
on web1 mkdir -pm 1777 /keep/elect

for name in app hardened app-reload; do
    sed -e 's/=keepfs.service/=keepfs-mount.service/; s,^ReadWritePaths=,&/shared ,' \
        -e "s,/usr/local/bin/app,/shared/job $name," \
        -e 's,systemctl try-reload-or-restart app,cp /keep/app.conf /shared,' \
        "$here/../../../examples/systemd/$name.service" >web7/etc/systemd/system/$name.service
done
on web7 systemctl -q enable --now app hardened app-reload
push() { on web1 "echo $1 >/keep/app.conf"; soon grep -x $1 shared/app.conf; }
both_run() { soon runs app; soon runs hardened; }
both_run

# A service that has lost the bind mount of /keep/elect gets a new one.
leader=$(on web7 systemctl show -P MainPID hardened)
on web7 "nsenter -m -t $leader umount -l /keep/elect; kill \$(pgrep -f '^/bin/sh /shared/job hardened')"
soon on web7 "[ \$(systemctl show -P MainPID hardened) != $leader ]"
both_run

# A stop lasts, although the services restart.
on web7 systemctl stop keepfs-mount
sleep 5
never on web7 systemctl -q is-active keepfs-mount
on web7 systemctl start keepfs-mount
both_run
on web7 'systemctl stop keepfs-mount; systemctl start keepfs-mount'
both_run
push remounted

# A service that an operator has stopped stays so over a restart of keepfs.
on web7 'systemctl stop app; systemctl restart keepfs-mount; systemctl stop keepfs-mount'
on web7 systemctl start keepfs-mount
soon runs hardened
on web7 "systemctl show -P ActiveState app | grep -xE 'inactive|failed'"
on web7 systemctl start app

# After a power cut, the observer's first start fails.
power_off KILL web1
power_off KILL web7
power_on web7
soon on web7 'systemctl show -P NRestarts keepfs-mount | grep -v ^0'
power_on web1
both_run
push late

# During a cut, a paused unit is one problem, and can be stopped before systemd's timeout.
on web7 systemd-run -qu plain flock /keep/plain.lck /shared/job plain
soon runs plain
unplug web7
soon says web7 'plain.lck.*likewise'
equal "$(grep -c plain.lck output)" 1
on web7 timeout 60 systemctl stop plain
plug web7
both_run

# The package's removal stops the daemon even if a unit wants it.
on web1 systemd-run -qu old -p Wants=keepfs.service -p After=keepfs.service -p Restart=always \
    -p StartLimitIntervalSec=0 flock /keep/old.lck /shared/job old
soon runs old
cp "$here"/../../../.ci/debian/{prerm,postrm} shared
on web1 'rm -f /usr/sbin/policy-rc.d; sh /shared/prerm remove'
sleep 3
never on web1 'pgrep -x keepfs || mountpoint -q /keep'
on web1 'sh /shared/postrm remove && systemctl start keepfs'
soon writes web1
