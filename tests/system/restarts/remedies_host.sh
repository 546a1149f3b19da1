# Problems of limits, jobs, keys and mounts, and a daemon that does not answer a monitor.
. "$here/remedies.sh"

# Without an argument, the commands would also ask this namespace's copies of other mounts.
awk -v own="$work" '$3 == "fuse.keepfs" && index($2, own) != 1 { print $2 }' /proc/mounts |
    xargs -r umount -clin

: limits
never truncate -s 2M o/large
problem 1 'files are limited'
cure 'keepfs limits --file-size' s/SIZE/4MiB/

keepfs limits --tree-size 4MiB
head -c 3900K /dev/urandom >o/large
problem 2 'full'
cure 'keepfs limits --tree-size' s/SIZE/1GiB/

mkdir many && touch many/{1..900}
keepfs file publish many o/many >/dev/null
keepfs limits --inodes 1000
problem 1 'of its limit on inodes'
cure 'keepfs limits --inodes' s/N/9000/

: a job
never keepfs once report --per year -- false
problem 1 'job report failed'
cure 'keepfs once' 's/$/ report --per year -- true/'

: an observer is retired
crash
problem 1 'observer h .* is missing'
rm "o$(grep -o '/backup/.observers/[^ ]*' check.log)"
is_fine

: a key rotation, in which each step prints the next
keepfs key rotate begin key >step
for _ in switch finish; do
    problem 1 'key rotation is unfinished on o'
    eval "$(cut -d '`' -f 2 step)" >step
done
is_fine

: a second daemon with the same settings
kill "${pid[o]}"
wait "${pid[o]}"
launch o --http 7480
soon is_ready o
fails_with "${pid[o]}" keepfs serve --name o --data o.data --key key \
    --listen 127.0.0.1:7002 --http 7480

: only a wrong call is UNKNOWN
as_monitor() ( keepfs() { setpriv --reuid nobody keepfs "$@"; }; "$@"; )
as_monitor checks_as 0 . "$work/o"
as_monitor checks_as 3 permission o.data
checks_as 3 typo typo
checks_as 3 token --cluster keepfs-token-typo --state client

: a daemon that hangs, has lost its mount, has died or was stopped is CRITICAL
token=$(keepfs token --role observer)
checks_as 0 . --cluster "$token" --state client
is_critical_everywhere() {
    for place in "$work/o" o.data "--cluster $token --state client" ''; do
        checks_as 2 . --timeout 2 $place
    done
    as_monitor checks_as 2 . --timeout 2 "$work/o"
}
checks_as 2 . "$work/h"
keepfs stop "$work/h"
cut_off
is_critical_everywhere
signal_others CONT

umount -l o
soon checks_as 2 'mount of o' o.data
keepfs doctor >doctor.log && fail 'the doctor passes' || grep 'CRITICAL *mount ' doctor.log
end_others
launch o
is_fine
end_others
is_critical_everywhere
umount o
is_critical_everywhere
