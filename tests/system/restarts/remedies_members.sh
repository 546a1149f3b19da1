# The states that `keepfs member` and `keepfs recover` leave behind.
. "$here/remedies.sh"
lose() { kill -INT "${pid[$1]}"; wait "${pid[$1]}"; rm -r "$1.data"; }
join=(keepfs serve --name p --data p.data --listen 127.0.0.1:7003 --mount "$work/p")
rejoin() { "${join[@]}" --key key --join 127.0.0.1:7002 >>p.log 2>&1 & pid[p]=$!; }
is_refused() { "${join[@]}" "$@" 2>check.log && fail joined || equal $? 3; }

: a dead replica, and the first line that a monitor reads
lose p
problem 1 'replica p is unreachable'
grep '^WARNING: replica p is unreachable' check.log
equal "$(awk '$2 == "p" { print $5 }' o/.keepfs/status)" no

: a wiped one is refused for good, however it asks
soon touch -a o
token=$(keepfs token --name other)
is_refused --join "$token"
is_refused --key key --join 127.0.0.1:7002

: the remedy ends the warning only when it has worked
apply 'keepfs member replace'
checks_as 1 'former replica p has no successor' "$work/o"
rejoin
is_fine

: an announced replica that never starts, beside three that vote
keepfs member add q 127.0.0.1:7004
problem 1 'replica q is unreachable'
cure 'keepfs member remove'
keepfs member add q 127.0.0.1:7004
keepfs member replace q
problem 1 'former replica q'
cure 'keepfs member remove'

: two replicas are left on purpose
lose p
soon touch -a o
keepfs member remove p
problem 1 'only two replicas vote'
rejoin
is_fine

: a recovery leaves one
kill -INT "${pid[@]}"
wait "${pid[@]}"
keepfs recover --force --yes-lose-acknowledged-changes o.data
members=o=127.0.0.1:7002
launch o
for gone in h p; do
    problem 1 "former replica $gone"
    apply 'keepfs member remove'
done
is_fine
