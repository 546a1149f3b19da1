# A mount that has never had a session is taken over. It then follows changes, and keeps its locks.
# Both kinds of host serve their last contents offline, as `--cache` implies.
flags=(-o offline=serve)
[ "$kind" = replica ] || { flags=(--cache cache); restart "${flags[@]}"; }
echo v1 | tee h/{conf,gone} >/dev/null
keepfs stop h
wait "${pid[h]}"
end_others

serves() { grep -qE "\"pid\": *${pid[h]}," h/.keepfs/status.json; }
start_alone() { launch h --persistent-mount "${flags[@]}"; soon serves; }
start_alone
soon holds h/conf v1
test -e h/gone -a ! -e h/new
equal "$(jq .session h/.keepfs/status.json)" null
exec 3<h/conf

: without a quorum
stop
: >h.log
start_alone 3<&-
# Without a session to resume, the daemon waits for the guard, and takes the mount over late.
grep 'taken over' h.log
holds h/conf v1
test -e h/gone -a ! -e h/new

: with a quorum, and with changes in the pause
stop
for host in o ${pid[p]:+p}; do launch "$host" 3<&-; done
soon is_ready o
echo v2 | tee o/{conf,new} >/dev/null
rm o/gone
start "${flags[@]}" 3<&-
equal "$(cat h/{conf,new} - <&3 | xargs)" 'v2 v2 v2'
never test -e h/gone

: the holdings have its first lock
flock 3
crash
start "${flags[@]}" 3<&-
never flock -n o/conf true
exec 3<&-
soon flock -n o/conf true
