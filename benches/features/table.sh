# Selects the rows, lets their sides take turns, and prints the table. run.sh starts it as the first
# process of its namespaces, so that all servers end with it.
set -uo pipefail
trap 'exit 130' INT TERM

readonly HERE=${0%/*} W=$PWD ROUNDS=${ROUNDS:-3} SEED=${SEED:-1} SIZE=${SIZE:-100}
names=()
declare -A group_of definition_of status_of

refuse() { echo "$*" >&2; exit 2; }

# row NAME NEEDS SIDE COMMAND CHECK [SIDE COMMAND CHECK]...
#
# The first side is keepfs, and the others are its peers. For each word of NEEDS, `make_WORD` runs
# once. A COMMAND is timed, from its `go` if it has a preparation. Its CHECK must show that the work
# was done, and reads what the COMMAND has printed. Both find a new name in $u, and may use the path
# $out and names that extend it. $turn is a name that all sides of the round share.
row() {
    names+=("$1")
    group_of[$1]=$group
    definition_of[$1]=${*@Q}
}

# Adds a row, and the row NAME-cluster for a host without a mount. $C has the options for that, and
# $R is the tree's root. $R2 is the root on another host.
row_and_cluster() {
    row "$@"
    row "$1-cluster" "${@:2}"
}

matches() { [[ ${group_of[$1]} == "$2" || $1 == $2 ]]; }

# Prints the names that the arguments select, in the order of their definition.
select_rows() {
    local name pattern
    for name in "${names[@]}"; do
        for pattern; do matches "$name" "$pattern" && echo "$name" && break; done
    done
}

# Prints a number of the full size, scaled to $SIZE.
scaled() { echo $(($1 * SIZE / 100 > 3 ? $1 * SIZE / 100 : 3)); }

need() {
    local it
    for it; do
        [ "${status_of[$it]-}" ] || { "make_$it" >"$it.set-up" 2>&1; status_of[$it]=$?; }
        ((status_of[$it] == 0)) || { cat "$it.set-up"; echo "cannot set up $it"; return 1; } >&2
    done
}

fail_turn() {
    echo "$1 of $side failed in $name; the command printed:"
    head -c 2000 output | cat -v
    exit 1
}

# take_turn COMMAND CHECK: runs in a subshell, whose background jobs end with it.
take_turn() (
    trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT
    C='' R=$M R2=$O
    [[ $name != *-cluster ]] || C=$CLUSTER R='' R2=''

    go
    { eval "$1"; stop; } >output </dev/null || fail_turn 'the command'
    eval "$2" <output || fail_turn 'the check'
)

# Takes the arguments of `row`, and prints its line.
run_row() {
    local name=$1 needs=$2 fields=("${@:3}") count=$((($# - 2) / 3))
    local round n at side turn u out pause
    need inputs cluster $needs 2>errors || return
    : >/run/samples

    for ((round = 0; round < ROUNDS; round++)); do
        for ((n = 0; n < count; n++)); do
            at=$(((n + round) % count * 3))
            side=${fields[at]} turn=$name.$round u=$name.$round.$side out=$W/out/$u

            # Commands are rarely back to back, and a fixed pause could be in step with a timer.
            pause=0.$((100 + RANDOM % 100))
            sync -f .
            sleep $pause

            take_turn "${fields[at + 1]}" "${fields[at + 2]}" >errors 2>&1 || return
            rm -rf --one-file-system "$out"*
        done
    done

    sort -n /run/samples | awk -v name="$name" -f "$HERE/line.awk"
}

isolate() {
    ip link set lo up && mount -t tmpfs none /run || exit

    unset "${!KEEPFS_@}" "${!RESTIC_@}" "${!BORG_@}" "${!ETCD@}" "${!GIT_@}"
    unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
    export LC_ALL=C PATH=$W/bin:$PATH:/usr/share/zookeeper/bin XDG_CACHE_HOME=$W/cache
    export KEEPFS_CONFIG=/dev/null KEEPFS_NOTIFY=off
    export RESTIC_PASSWORD=bench BORG_PASSPHRASE=bench BORG_BASE_DIR=$W/cache
    export GIT_CONFIG_GLOBAL=/dev/null GIT_{AUTHOR,COMMITTER}_{NAME=bench,EMAIL=bench@example.com}
}

print_head() {
    echo "$(keepfs --version), $(etcd --version | sed -n 's/ Version://;1p'),"\
        "$(restic version | cut -d' ' -f1,2), $(borg --version); SEED=$SEED SIZE=$SIZE"\
        "ROUNDS=$ROUNDS; load $(cut -d' ' -f1 /proc/loadavg)"
    echo
    echo "| Row | keepfs, ms | Peer | Peer, ms | Ratio | CPU, ms | Peer's CPU | Commits | Syncs" \
        '| KB | Other peers, ms |'
    echo '|---|---|---|---|---|---|---|---|---|---|---|'
}

for it in ROUNDS SEED SIZE; do
    [[ ${!it} =~ ^[1-9][0-9]*$ ]] || refuse "$it is a positive number, not '${!it}'"
done
RANDOM=$SEED

for file in "$HERE"/{meter,checks,servers,data}.sh "$HERE"/rows/*.sh; do
    group=$(basename "$file" .sh)
    . "$file"
done

lists=
[ "${1-}" != --list ] || { lists=1; shift; }
for it; do [ "$(select_rows "$it")" ] || refuse "no group or row matches '$it'"; done
selected=$(select_rows "${@:-*}")
if [ "$lists" ]; then
    for it in $selected; do echo "${group_of[$it]} $it"; done
    exit
fi

isolate
print_head
failed=0
for it in $selected; do
    eval "run_row ${definition_of[$it]}" && continue
    echo "| $it | failed |"
    tail -n 40 errors >&2
    failed=1
done
exit $failed
