# Sets up a host before systemd starts: a replica, and the units of docs/operations/restarts.md.
set -eu
dpkg -i /root/keepfs_*-1_*.deb
keepfs init --name web1 --listen 127.0.0.1
printf '%s\n' 'op_timeout = "60s"' 'session_timeout = "120s"' | tee /etc/timeouts.toml >> /etc/keepfs.toml
echo 'web1 /srv/extra keepfs nofail,_netdev,x-systemd.after=keepfs.service' > /etc/fstab

cd /etc/systemd/system
for unit in app.service app-reload.service; do
    sed -n "/^# $unit/,/^\`/{/^\`/!p}" /usr/share/doc/keepfs/docs/operations/restarts.md > $unit
done

cat >> app.service <<'END'
[Service]
WorkingDirectory=/keep
ExecStart=flock app.lck sh -ec 'exec >> log; n=0; while sleep 0.2; do echo $$((n += 1)); done'
ExecStop=sh -ec 'touch stopped; echo app stopped before keepfs > /dev/console'
END
sed -i 's,systemctl try-reload-or-restart app,cp /keep/app.conf /run,' app-reload.service

# The path unit that the manual of release 0.1.7 gave.
printf '%s\n' [Unit] DefaultDependencies=no {Wants,After}=keepfs.service \
    {Conflicts,Before}=shutdown.target [Path] PathChanged=/keep/app.conf > old-reload.path
printf '%s\n' [Service] 'ExecStart=cp /keep/app.conf /run/old.conf' > old-reload.service

# Like Debian's unit of that name, it does not mention keepfs.
printf '%s\n' [Service] 'ExecStart=touch /keep/cron-started' > cron.service

cat > early.service <<'END'
[Unit]
Before=keepfs.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'test -d /keep && ! touch /keep/file && ! flock /keep/job.lck true'
ExecStop=sh -c 'grep fuse.keepfs /proc/mounts || echo nothing is mounted'
StandardOutput=file:/dev/console
END

cat > boot_checks.service <<'END'
[Unit]
After=multi-user.target
SuccessAction=poweroff
FailureAction=poweroff-immediate
[Service]
ExecStart=/bin/bash /root/boot_checks.sh
StandardOutput=file:/dev/console
END

systemctl enable keepfs app app-reload
systemctl add-wants multi-user.target {cron,early,boot_checks}.service old-reload.path
systemctl mask getty.target timers.target
