# Observers that are machines of their own. Each has its own host name, /srv and /run, and sees no
# other mount. They take their names in the cluster from their host names.
. "$here/../backup/scenarios/common.sh"
fleet=$(keepfs token --role observer --uses 20 --at o.data)
# Mounts the tree at $1, on a machine with the host name $2. Further arguments are flags.
machine() {
    mkdir -p "$1.srv/app"
    # An earlier start has left its `ready` there.
    : >"$1.log"
    unshare --uts --mount bash -ec '
        hostname $2; mount --bind $1.srv /srv; mount -t tmpfs none /run; umount -l h o
        exec keepfs mount --state $1.data "${@:4}" $3 $PWD/$1' - "$1" "$2" "$fleet" "${@:3}" \
        >"$1.log" 2>&1 &
    pid[$1]=$!
    soon grep -x ready "$1.log"
}
on() { nsenter --uts --mount --target "${pid[$1]}" env -C "$work" "${@:2}"; }
retire() { kill -INT "${pid[$1]}"; wait "${pid[$1]}"; }
is_refused() { on "$1" keepfs status | grep -q 'this host is not backed up.*--name'; }
