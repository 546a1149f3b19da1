# Runs one scenario against host `h`, which has a persistent mount and the default settings.
# Host `o` is another host of the same cluster. Both are mounted in the working directory.
#
# Usage: bash host.sh KEEPFS replica|observer SCENARIO
# If $RELEASE names a binary, all hosts start with it, and `h` is upgraded by its first restart.
set -Eeuo pipefail
if [ $$ != 1 ]; then
    work=$(mktemp -d)
    # Whatever is frozen stays below a cgroup of this run.
    export cgroup=$(findmnt -nft cgroup2 -o target)$(sed -n 's/^0:://p' /proc/self/cgroup)
    [ -e "$cgroup/cgroup.procs" ] && cgroup+=/${work##*/} && mkdir "$cgroup" || cgroup=
    trap 'rmdir "$work"; [ -z "$cgroup" ] || find "$cgroup" -depth -type d -delete || :' EXIT
    unshare --net --pid --kill-child --mount-proc --propagation private bash "$0" "$@" "$work"
    exit
fi

here=$(dirname "$(realpath "$0")") kind=$2 scenario=$3 work=$4
[ -z "$cgroup" ] || echo 0 >"$cgroup/cgroup.procs"
ip link set lo up
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs -o mode=755 none "$work"
mkdir "$work/bin" && touch "$work/bin/keepfs" && mount --bind "$1" "$work/bin/keepfs"
cd "$work"
export PATH=$work/bin:$PATH LC_ALL=C TEST_POINTS=$work work
declare -A pid port=([h]=7001 [o]=7002 [p]=7003)

trap 'echo "failed at ${BASH_SOURCE##*/}:$LINENO" >&2' ERR
fail() { echo "FAILED: $*" >&2; exit 1; }
finish() {
    local code=$?
    ((code == 0)) || tail -n 25 "$work"/*.log >&2
    umount -cfl "$work/h" "$work/o" 2>/dev/null || :
    exit $code
}
trap finish EXIT

soon() {
    local end=$((SECONDS + 60))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "timed out: $*"
        sleep 0.05
    done
}
not() { ! "$@"; }
never() { ! "$@" || fail "succeeded: $*"; }
equal() { [ "$1" = "$2" ] || fail "got '$1', expected '$2'"; }
holds() { [ "$(cat "$1")" = "$2" ]; }
fails_with() {
    local output
    ! output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] || fail "${*:2}: '$output' lacks '$1'"
}
# Succeeds if the lock at path $1 has $2 holders and waiters.
queued() { [ "$(grep -cE "(^|\s)$1(/|\s)" o/.keepfs/locks)" = "$2" ]; }
until_go="until [ -e $work/go ]; do sleep 0.1; done"
guard() { pgrep -f "^lock-guard lock-guard [0-9:]+ ${pid[h]} "; }
keeper() { pgrep -f "mount-keeper $work/h.data"; }
# Succeeds if the holdings have $2 records of variant $1 of `Record`: 2 is a ticket, 4 a wait.
recorded() {
    local holdings=$(find "/proc/$(keeper)/fd" -lname '*keepfs-holdings*')
    [ "$(od -An -v -j4096 -w64 -tu1 "$holdings" | awk "\$5 == 1 && \$6 == $1" | wc -l)" = "$2" ]
}

# Starts host $1 with further flags.
launch() {
    local command=(serve --data "$1.data" --key key --listen "127.0.0.1:${port[$1]}"
        --bootstrap "$members" --mount)
    [ "$1.$kind" != h.observer ] || command=(mount --state h.data "$token")
    "${RELEASE:-keepfs}" "${command[@]}" "$work/$1" --name "$@" >>"$1.log" 2>&1 &
    pid[$1]=$!
}
is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && touch -a "$1"; }
start() { launch h --persistent-mount "$@"; soon is_ready h; }
stop() { kill "${pid[h]}"; wait "${pid[h]}"; }
crash() { kill -9 "${pid[h]}"; wait "${pid[h]}" 2>/dev/null || :; }
# Arms point $1 of src/util/test_points.rs with action $2.
arm() { touch "$work/${pid[h]}.$1.$2"; }
# Runs a command, and waits until it has made the daemon crash at point $1.
crash_at() {
    arm "$1" crash
    "${@:2}"
    soon test ! -e "$work/${pid[h]}.$1.crash"
    wait "${pid[h]}" 2>/dev/null || :
}
restart() { stop; start "$@"; }
# Restarts `h` on one core, where it has one request thread.
restart_on_one_core() {
    local cores=$(taskset -pc $$ | cut -d ' ' -f 6)
    taskset -pc "${cores%%[-,]*}" $$ >/dev/null
    restart
    taskset -pc "$cores" $$ >/dev/null
}
# Restarts `o` with a ZooKeeper listener on the usual port.
serve_zookeeper() {
    kill "${pid[o]}"
    wait "${pid[o]}"
    launch o --zookeeper 127.0.0.1:2181
    soon is_ready o
    soon test -d h/zk -a -d o/zk
}
# Prints the attribute user.keepfs.$1 of file $2.
attribute() { getfattr --absolute-names --only-values -n "user.keepfs.$1" "$2"; }
# Sends signal $1 to the daemons of all other hosts.
signal_others() { kill "-$1" "${pid[o]}" ${pid[p]-}; }
in_state() { grep -qE "^State:\s[$1]" "/proc/$2/status"; }
is_paused() { grep -qsE '^State:\sT|^0::.*-paused-' "/proc/$1/"{status,cgroup}; }
is_gone() { ! in_state RSDT "$1" 2>/dev/null; }
# Stops the other hosts, and lets the read lease run out.
cut_off() {
    signal_others STOP
    for other in "${pid[o]}" ${pid[p]-}; do soon in_state T "$other"; done
    sleep 0.5
}
# An outage of all other hosts, in which no session ends.
end_others() { signal_others KILL; wait "${pid[o]}" ${pid[p]-} 2>/dev/null || :; }
start_others() {
    for host in o ${pid[p]:+p}; do launch "$host" 4>&- 5>&- 6>&- 7>&- 8>&-; done
    soon is_ready o
    soon is_ready h
}

(umask 077; keepfs key >key)
members=o=127.0.0.1:7002
if [ "$kind" = replica ]; then
    members+=,h=127.0.0.1:7001,p=127.0.0.1:7003
    launch o
    launch p
else
    launch o
    soon is_ready o
    token=$(keepfs token --role mount --at o.data)
fi
start
soon is_ready o
release=${RELEASE-}
unset RELEASE
. "$here/$scenario.sh"
