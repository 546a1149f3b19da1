# Runs the table of writers.py in an atomic directory and in /zk. An observer has only those two.
serve_zookeeper
scope='/own /zk/own'
. "$here/scoped.sh"
soon keepfs role o/own --atomic
start_marked

/usr/bin/python3 "$here/writers.py" & table=$!
await() { until [ -e "$1" ]; do kill -0 $table; sleep 0.2; done; }

await paused
stop
start_marked
touch restarted

await ended
cut_for_long
heal
soon is_ready h
soon grep 'a new version of /own/echo.cut.old/f was not saved' h.log
soon sh -c "keepfs status h | grep 'was not saved'"
touch healed
wait $table
