# While there is no quorum, no session ends: not by its lease, and not by a restart.
export KEEPFS_LOST_LOCK=stop
restart
mkdir h/registry && keepfs role h/registry ephemeral && touch h/registry/me
flock h/job sh -c "echo \$\$ >job.pid; $until_go" & holder=$!
soon test -s job.pid
flock h/job true & waiter=$!
flock -F h/released sleep 300 & leaver=$!
soon queued /job 2
soon queued /released 1
fence=$(getfattr --only-values -n user.keepfs.token o/job)
exec 4>>h/idle 5>>h/busy

others=(o ${pid[p]:+p})
end_others() { signal_others KILL; for host in "${others[@]}"; do wait "${pid[$host]}" || :; done; }
start_others() {
    for host in "${others[@]}"; do launch "$host" 4>&- 5>&-; done
    soon is_ready o
    soon is_ready h
}
is_intact() {
    soon not in_state T "$(<job.pid)"
    equal "$(getfattr --only-values -n user.keepfs.token o/job)" "$fence"
    queued /job 2
    test -e o/registry/me
    echo line >&4
}

end_others
soon in_state T "$(<job.pid)"
soon grep "process $(<job.pid) (sh) is stopped" h/.keepfs/status
soon grep 'is offline' h.log
fails_with 'is offline' keepfs doctor --at "$work/h"
fails_with '(sh) is stopped' keepfs doctor --at "$work/h"
keepfs locks h/job 2>&1 | grep 'may have passed on'
keepfs locks --at "$work/h" 2>&1 | grep 'may have passed on'
start_others
is_intact

# A write that cannot commit and an unlock are pending at a restart. Only that write may fail.
end_others
(echo line >&5) 2>/dev/null &
kill $leaver
sleep 0.2
stop
launch h --persistent-mount
start_others
is_intact
echo line >&5
soon flock -n o/released true

touch go
wait $holder
wait $waiter
never grep 'is lost' h.log
