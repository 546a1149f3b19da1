# Sourced by scenarios with further observers.
declare -A job holder
soon keepfs history o
trap 'code=$?; umount -aclt fuse.keepfs 2>/dev/null || :; set +e; trap - ERR; (exit $code); finish' EXIT

issue() { keepfs token --role mount --at o.data --uses 30 "$@"; }
field() { jq -r ".$2" "$1/.keepfs/status.json"; }
is_current() { [ "$(field "$1" 'quorum and .session')" = true ]; }
followed() { field "$1" 'role[12:]'; }
connections() { grep -c 'follows the replica' "$1.log"; }

# Starts observer $1 with the token $2 and further flags.
observe() {
    ${enter-} keepfs mount --name "$1" --state "$1.data" --lost-lock stop "${@:3}" "$2" "$work/$1" \
        >>"$1.log" 2>&1 &
    pid[$1]=$!
    soon is_current "$1"
}

# The same, behind the link of link.py.
observe_from_afar() {
    unshare --net python3 "$here/link.py" "$1" &
    soon test -e "$1.down"
    enter="nsenter --net --target $!" observe "$@"
}
bytes() { awk '{ sum += $1 } END { print sum }' "$1"; }

restart_replica() {
    if [ "$1" = h ]; then restart; return; fi
    kill "${pid[$1]}"
    wait "${pid[$1]}"
    launch "$1"
    soon is_ready "$1"
}

# Starts a job and a plain holder on host $1, in /jobs. The job is killed if its lease ends.
start_jobs() {
    keepfs lock "$1/jobs/$1" -- sh -c "touch $1.job; exec sleep 999" 2>>"$1.log" &
    job[$1]=$!
    flock "$1/jobs/$1.flock" sh -c "touch $1.holder; exec sleep 999" &
    holder[$1]=$!
    soon test -e "$1.job" -a -e "$1.holder"
}
check_jobs() {
    for host in "${!job[@]}"; do
        in_state RS "${job[$host]}" && in_state RS "${holder[$host]}" || fail "a job of $host has ended"
    done
}
