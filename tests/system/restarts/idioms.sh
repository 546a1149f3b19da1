# Runs the table of idioms.py through each of $FAULTS. An observer gets the scope /own.
mkdir o/own
if [ "$kind" = observer ]; then
    keepfs stop h >/dev/null
    wait "${pid[h]}"
    rm -r h.data
    token=$(keepfs token --role mount --at o.data --read /own --write /own)
else
    stop
fi
is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && touch -a "$1/own"; }

# The packet filter knows the daemon of `h` by its group.
printf '#!/bin/sh\nexec setpriv --regid 7001 --keep-groups keepfs "$@" --lost-lock stop\n' >bin/marked
chmod +x bin/marked
start_marked() { RELEASE=marked start; }
nft 'add table inet cut; add chain inet cut out { type filter hook output priority 0; }'

method=freezer
if [[ $FAULTS == no_freezer* ]]; then
    umount -a -t cgroup2
    method=SIGSTOP FAULTS=${FAULTS#no_freezer}
fi
start_marked
grep -q "$method.* before its lock passes on" h.log
soon sh -c "keepfs doctor --at $work/h | grep 'lost locks.*$method'"

fault_nothing() { :; }
fault_restart() { stop; start_marked; }
fault_crash() { crash; start_marked; }
fault_outage() {
    signal_others STOP
    soon grep "is stopped until.* on /own/outage/.*$method" h.log
    sleep 1
    signal_others CONT
}
fault_cut() {
    nft add rule inet cut out meta skgid 7001 drop
    soon sh -c "jq -e 'all(.host != \"h\")' o/.keepfs/sessions.json"
    sleep 3
    nft flush chain inet cut out
    soon grep 'was killed' h.log
}

for fault in $FAULTS; do
    /usr/bin/python3 "$here/idioms.py" "$fault" "$method" & table=$!
    until [ -e "$fault/ready" ]; do kill -0 $table; sleep 0.2; done
    "fault_$fault"
    soon is_ready o
    soon is_ready h
    sleep 2
    touch "$fault/finish"
    wait $table
    echo "$fault: done after $SECONDS s"
done
[ $method = SIGSTOP ] || soon sh -c "! find $cgroup -name '*-paused-*' | grep ."
