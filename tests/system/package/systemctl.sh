#!/bin/bash
# Stands in for systemctl on the hosts in namespaces, where a real systemd would manage the test
# machine's cgroups. It runs the packaged unit's command. lifecycle.sh covers the real one.
set -eu
unit=/lib/systemd/system/keepfs.service
case $* in
'cat keepfs.service') cat $unit ;;
'enable --now --quiet keepfs.service')
    setsid -f $(sed -n 's/^ExecStart=//p' $unit) </dev/null &>>/var/log/keepfs
    ;;
*stop* | *start*) echo "$*" >>/var/log/unexpected-systemctl ;;
esac
