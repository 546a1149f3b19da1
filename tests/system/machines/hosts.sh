# Runs a scenario on the hosts web1 to web9, at 10.77.0.1 to 10.77.0.9. Each is a container that
# boots systemd from an overlay of this machine's /usr, in a private network and cgroup.
#
# Usage: bash hosts.sh KEEPFS SCENARIO
# With JOURNALS=1, it prints what keepfs has logged.
set -Eeuo pipefail
export LC_ALL=C PATH=/usr/sbin:/usr/bin
if [ $$ != 1 ]; then
    work=$(mktemp -d)
    cgroup=$(findmnt -nft cgroup2 -o target)$(sed -n 's/^0:://p' /proc/self/cgroup)/${work##*/}
    mkdir "$cgroup"
    trap 'rmdir "$work"; find "$cgroup" -depth -type d -delete || :' EXIT
    (
        echo 0 >"$cgroup/cgroup.procs"
        exec unshare --cgroup --net --pid --kill-child --mount-proc --propagation private \
            setsid bash "$0" "$@" "$work" </dev/null
    )
    exit
fi

here=$(dirname "$(realpath "$0")") program=$1 scenario=$2 work=$3
umask 022
findmnt -lnt fuse.keepfs -o target | xargs -r umount -lnci || :
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs -o mode=755 none "$work"
umount -Rl /sys/fs/cgroup
mount -t cgroup2 none /sys/fs/cgroup
ip link add br0 up type bridge
cd "$work"

trap 'echo "failed at ${BASH_SOURCE##*/}:$LINENO" >&2' ERR
fail() { echo "FAILED: $*" >&2; exit 1; }
journal() { journalctl -q --root "$work/$1" "${@:2}"; }
finish() {
    local code=$? host
    for host in web?; do
        ((code == 0)) || journal $host -n 40 >&2
        [ -z "${JOURNALS-}" ] || journal $host -t keepfs -o json | jq -r '"\(._HOSTNAME) \(.PRIORITY) \(.MESSAGE)"'
    done
    exit $code
}
trap finish EXIT

# Waits for less than systemd does for a unit to stop.
soon() {
    local end=$((SECONDS + 60))
    until "$@" >output 2>&1; do
        ((SECONDS < end)) || fail "timed out: $*: $(cat output)"
        sleep 0.3
    done
}
not() { ! "$@"; }
never() { ! "$@" || fail "succeeded: $*"; }
equal() { [ "$1" = "$2" ] || fail "got '$1', expected '$2'"; }

# Every host sees /shared. `/shared/job NAME` shows there that it runs, and handles SIGTERM.
mkdir -m 1777 shared
install /dev/stdin shared/job <<'END'
#!/bin/sh
trap 'exit 1' TERM
while :; do : >/shared/$1; sleep 0.2; done
END
runs() { rm -f shared/$1; sleep 1; test -e shared/$1; }

# Makes the disk and the network of a host.
create() {
    mkdir -p $1/{usr,etc/systemd/system,etc/default,var/log/journal,root,srv} usr/$1/{upper,work}
    mount -t overlay -o lowerdir=/usr,upperdir=usr/$1/upper,workdir=usr/$1/work none $1/usr
    ln -s usr/{bin,sbin,lib,lib64} $1
    systemd-sysusers --root "$work/$1" 2>/dev/null
    identify $1

    ip netns add $1
    ip link add to-$1 up master br0 type veth peer name e0 netns $1
    printf '%s\n' 'link set lo up' 'link set e0 up' "address add 10.77.0.${1#web}/24 dev e0" \
        'route add default dev e0' | ip -n $1 -batch -
}
identify() { echo $1 >$1/etc/hostname; systemd-id128 new >$1/etc/machine-id; }
unplug() { ip link set to-$1 nomaster; }
plug() { ip link set to-$1 master br0; }

init_of() { pgrep -P "$(<$1.pid)" '^systemd(-shutdow)?$'; }
# Runs a command line on host $1.
on() (
    init=$(init_of $1) || exit
    mkdir -p /sys/fs/cgroup/$1/payload/admin
    echo 0 >/sys/fs/cgroup/$1/payload/admin/cgroup.procs
    exec nsenter -at $init env -i HOME=/root PATH=/usr/local/bin:$PATH bash -c "${*:2}"
)
power_on() {
    local host
    for host; do
        mkdir /sys/fs/cgroup/$host
        (
            echo 0 >/sys/fs/cgroup/$host/cgroup.procs
            SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec setsid systemd-nspawn -qbD "$work/$host" \
                --register=no --keep-unit --link-journal=no --resolv-conf=off --timezone=off \
                --console=read-only --network-namespace-path=/run/netns/$host --bind=/dev/fuse \
                --bind="$work/shared:/shared" --bind-ro="$program:/mnt/keepfs"
        ) >$host.console 2>&1 &
        echo $! >$host.pid
        disown
    done
    for host; do soon on $host systemctl is-active basic.target; done
}
# Sends signal $1 to systemd on host $2, and waits until that is off.
power_off() {
    kill -$1 $(init_of $2)
    soon grep 'populated 0' /sys/fs/cgroup/$2/cgroup.events
    find /sys/fs/cgroup/$2 -depth -type d -delete
}

hosts() {
    local host
    for host; do create $host; done
    power_on "$@"
    for host; do on $host '/mnt/keepfs install && systemctl daemon-reload' >output 2>&1; done
}
replicas() {
    local host join=$(on $1 keepfs init 2>&1 | grep -o 'keepfs init --join .*')
    for host in "${@:2}"; do on $host "$join" >output 2>&1 || fail "$(cat output)"; done
}
# Enrolls host $1 with the options $2.
observer() {
    (umask 077; on web1 keepfs token --role observer --name $1 >$1/etc/keepfs.token 2>/dev/null)
    echo "OPTIONS=${2-}" >$1/etc/default/keepfs-mount
    on $1 systemctl -q enable --now keepfs-mount
}
writes() { on $1 'test -e /keep/.keepfs && echo >/keep/probe'; }
# Succeeds if the status on host $1 matches $2.
says() { local status=$(on $1 keepfs status 2>&1 || :); echo "$status"; [[ $status =~ $2 ]]; }

. "$here/$scenario.sh"
