# A scoped observer keeps its mount, lock and scope while it and then its replica are upgraded.
mkdir o/{own,other}
echo v1 | tee o/{own,other}/conf >/dev/null
keepfs stop h >/dev/null
wait "${pid[h]}"
rm -r h.data
token=$("$release" token --role mount --at o.data --read /own --write /own)
export KEEPFS_LOST_LOCK=stop
is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && touch -a "$1/own"; }
RELEASE=$release start

flock h/own/job sh -c "exec >>h/own/log; echo before; $until_go; echo after" & holder=$!
soon test -s o/own/log
flock h/own/job sh -c 'echo next >>h/own/log' & waiter=$!
soon queued /own/job 2
fencing_token() { getfattr --only-values -n user.keepfs.token o/own/job; }
granted=$(fencing_token)
exec 3<h/own/conf

is_intact() {
    equal "$(fencing_token)" "$granted"
    queued /own/job 2
    echo "$1" >o/own/conf
    holds /dev/fd/3 "$1"
    never test -e h/other/conf
}

restart
grep -q 'taken over with its open files' h.log
is_intact v2

kill "${pid[o]}"
wait "${pid[o]}"
launch o 3<&-
soon is_ready o
soon is_ready h
is_intact v3

touch go
wait $holder
wait $waiter
equal "$(xargs <o/own/log)" 'before after next'
