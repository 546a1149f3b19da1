# A script owns the entries that it makes through `sudo` and its like. A service owns its own.
mkdir -m 777 h/registry && keepfs role h/registry ephemeral --bind process
cat >script <<'END'
cd h/registry
echo | sudo -u nobody tee sudo
sudo sh -c 'echo >shell'
su -s /bin/sh nobody -c 'touch su'
runuser -u nobody -- mkdir runuser
flock ../f timeout 60 sudo touch nested
flock own-file true
sudo sh -c 'touch own-script; true'
cd ../..
touch made
until [ -e go ]; do sleep 0.1; done
END
has_entries() { [ "$(ls o/registry | xargs)" = "$1" ]; }
# With a terminal, sudo runs its command in another session.
for run in 'bash -e script' "sleep 300 | script -qc 'bash -e script' /dev/null"; do
    rm -f go made
    sh -c "$run" &
    soon test -e made
    soon has_entries 'nested runuser shell su sudo'
    touch go
    soon has_entries ''
done

: a daemon keeps the lock of the command that started it, except in the rolling restart
echo "pid $work/nginx.pid; events {}" >nginx.conf
nginx=(nginx -e stderr -c "$work/nginx.conf")
keepfs lock h/web -- "${nginx[@]}" 2>said
grep 'stays locked.* -o' said
never flock -n o/web true
soon "${nginx[@]}" -s stop
"$here/../../../examples/rolling_restart.sh" h/web "${nginx[@]}"
flock -n o/web true
soon "${nginx[@]}" -s reload
