# Programs on both hosts keep working while one restarts again and again.
mkdir h/app h/lock/tickets volume
mount --bind h/app volume
echo 0 | tee h/app/counter >h/app/conf
inotifywait -m -e create --format %f volume >events 2>&1 &
soon grep established events
keepfs lock h/job -- sh -c "touch runs; $until_go" & job=$!
soon test -e runs
python3 "$here/load.py" >load.log 2>&1 & load=$!

for ((round = 1; round <= ${RESTARTS:-50}; round++)); do
    if [ $kind = replica ] && ((round % 5 == 0)); then
        keepfs member transfer h --at o.data >/dev/null
    fi
    restart
    kill -0 $load || fail "a program failed in round $round"
    sleep "0.$((round % 3))"
done

touch go
wait $load; wait $job
cat load.log
never grep 'as after a crash' h.log
soon eval '! ls o/app | grep ^remote- | grep -vxFf events'
