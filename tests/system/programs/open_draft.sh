# The output of a service stays a draft. The status says so after a minute, and stays OK.
mkdir o/d
keepfs role o/d --atomic
sh -c 'echo started; exec sleep 600' >h/d/log & service=$!

sleep 30
never grep 'open draft' h/.keepfs/status
soon sh -c "sleep 1; keepfs status h | grep 'open draft.*/d/log, by sleep (process $service)'"
keepfs status --check h

kill $service; wait $service || :
never grep 'open draft' h/.keepfs/status
