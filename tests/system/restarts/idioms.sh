# Runs the table of idioms.py through each of $FAULTS. An observer gets the scope /own.
scope=/own flags='--lost-lock stop'
. "$here/scoped.sh"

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
    cut_for_long
    sleep 3
    heal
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
