# Helpers that run a script in the `backup` directory of a node, and in the local directory
# `disk/NODE`, which says what is right. They follow common.sh. The host $on writes, or else `o`.

# Prints the night, and then about $1 KiB that depend on it.
dump() { echo $night; seq -f "$night %013g" $(($1 * 64)); }
# Stands for a dump program that breaks off.
broken() { cat $work/half $work/missing 2>/dev/null; }
{ echo half; seq 5000; } >half

newest() { keepfs backup list $1 --at $work/o --json | jq -r '.[-1].snapshot'; }
# Prints the directory of the files of that snapshot, which may be suspect.
newest_files() { local name=$(newest $1); echo $work/o/backup/node/$1/snapshots/*-${name##*-}/files; }
names_in() { find "$1" -mindepth 1 -printf '%P\n' | sort; }
# Succeeds if node $1 waits for no snapshot. A writer holds a lock until then, but a removal does not.
is_stored() {
    local directory=$work/o/backup/node/$1/backup
    ! grep -qE "^/backup/node/$1(/|\s)" $work/o/.keepfs/locks || return 1
    [ -z "$(find $directory ! -type d -print -quit)" ] ||
        [ "$(names_in $directory)" = "$(names_in $(newest_files $1))" ]
}
# Waits for that. It asks seldom, because many scripts wait at once.
stored() { soon eval "is_stored $1 || ! sleep 0.2"; }
# Stands for a step that is long enough for a snapshot.
pause() { [ -z "${pausing-}" ] || stored $pausing; }
export -f dump broken newest newest_files names_in is_stored stored pause soon fail

# Each runs the script $2 for node $1, detached as by cron.
on_disk() { mkdir -p disk/$1; setsid -w bash -c "cd disk/$1; $2"; }
by_itself() {
    local code=0
    pausing=$1 setsid -w bash -c "cd ${on:-o}/backup/node/$1/backup; $2" || code=$?
    stored $1
    return $code
}
adding() {
    setsid -w keepfs backup store $1 --add --at ${on:-o} -- bash -c "cd \$KEEPFS_BACKUP_DIR; $2"
}

# Runs `$1 NAME` for each of the further names, all at once.
for_each() {
    local jobs= job name
    for name in "${@:2}"; do $1 $name & jobs+=" $!"; done
    for job in $jobs; do wait $job; done
}
# Takes pairs of a node and a script. Runs all at once, and each must end as it does on the disk.
cron() {
    local -A scripts
    while (($#)); do scripts[$1]=$2; shift 2; done
    for_each ends_alike "${!scripts[@]}"
}
ends_alike() {
    local expected=0 code=0
    on_disk $1 "${scripts[$1]}" || expected=$?
    by_itself $1 "${scripts[$1]}" || code=$?
    equal "$1 exits with $code" "$1 exits with $expected"
}

# Prints the names in directory $1 with their modes, owners, sizes, links and checksums.
contents() (
    cd "$1"
    find . -mindepth 1 -type d -printf '%P/ %m %U\n' -o ! -type d -printf '%P %y %m %U %s %n %l\n' | sort
    find . -type f -exec md5sum {} + | sort -k 2
)
is_like() { diff <(contents $1) <(contents $2) >&2 || fail "night ${night-}: $2 differs from $1"; }
# Restores $1 into `back`, and leaves the report in restore.out.
restore() {
    rm -rf back
    backup restore "$1" back >restore.out 2>&1 || fail "night ${night-}: $1: $(<restore.out)"
}
# Asserts that a restore of $1 equals the directory $2, or else the node's local directory.
restores() {
    restore "$1"
    diff <(contents ${2:-disk/$1}) <(contents back) >&2 || fail "night ${night-}: the restore of $1 differs"
}
