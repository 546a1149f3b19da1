# The log names a paused holder that is killed because it was told to stop.
export KEEPFS_LOST_LOCK=stop
restart
for name in told spared; do
    flock h/$name sh -c 'trap exit TERM; echo $$ >$0.pid; while :; do sleep 0.1; done' $name &
    soon test -s $name.pid
done
told=$(<told.pid) spared=$(<spared.pid)

end_others
soon is_paused $told
kill $told
soon is_gone $told
soon grep "process $told (sh) was killed: it got SIGTERM while it was paused" h.log

start_others
soon grep "process $spared (sh) continues" h.log
never grep "process $told (sh) continues" h.log
