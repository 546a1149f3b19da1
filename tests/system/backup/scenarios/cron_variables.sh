# A command gets the variables of cron where its daemon lacks them, and keeps those that it has.
. "$here/../backup/scenarios/common.sh"
home=$(getent passwd root | cut -d : -f 6)
# Restarts `o` with only these variables.
relaunch_with() {
    printf '#!/bin/sh\nexec env -i %s %s "$@"\n' "$*" "$work/bin/keepfs" >wrapper
    chmod +x wrapper
    RELEASE=./wrapper relaunch
}
sees() {
    soon backup run job
    equal "$(backup restore job - | xargs)" "$1"
    equal "$(xargs <hook)" "$1"
}

show='printenv HOME LOGNAME USER SHELL PATH'
node job "full command='$show' before='$show >$work/hook'"

relaunch_with
sees "$home root root /bin/bash /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
relaunch_with HOME=/srv LOGNAME=a USER=b SHELL=/bin/sh PATH=/usr/bin
sees '/srv a b /bin/sh /usr/bin'
