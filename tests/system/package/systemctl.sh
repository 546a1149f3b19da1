#!/bin/bash
# Stands in for systemctl on the hosts in namespaces, where a real systemd would manage the test
# machine's cgroups. It runs the packaged unit's command. lifecycle.sh covers the real one.
set -eu
unit=/lib/systemd/system/keepfs.service
start() { eval "setsid -f $(sed -n 's/^ExecStart=//p' "$1")" </dev/null &>>/var/log/keepfs; }
await_mount() { timeout 60 sh -c 'until keepfs status /keep; do sleep 0.2; done' &>/dev/null; }

case $* in
'cat keepfs.service') cat $unit ;;
'enable --now --quiet keepfs.service') start $unit ;;
'start keepfs')
    start $unit
    await_mount
    ;;
'restart keepfs')
    pid=$(</var/lib/keepfs/pid)
    kill "$pid"
    tail -f --pid "$pid" /dev/null
    $0 start keepfs
    ;;
'enable --now keepfs-mount' | 'restart keepfs-mount')
    [ "$1" = enable ] || keepfs stop /keep >/dev/null
    DIR=/keep
    OPTIONS=
    [ ! -e /etc/default/keepfs-mount ] || OPTIONS=$(sed -n 's/^OPTIONS=//p' /etc/default/keepfs-mount)
    start /lib/systemd/system/keepfs-mount.service
    await_mount
    ;;
*stop* | *start*) echo "$*" >>/var/log/unexpected-systemctl ;;
esac
