# The replica with the most of 66 sessions is restarted.
. "$here/fleet.sh"
mkdir o/jobs
remote=(--cluster "$(issue --read /jobs --write /jobs)" --state client --name client)
for number in {1..66}; do
    keepfs lock "${remote[@]}" /jobs/$number -- sh -c "touch $number.job; exec sleep 999" &
    job[$number]=$! holder[$number]=$!
    soon test -e $number.job
done

departures() { grep -c 'follows no longer' "$1.log" || :; }
observers() { echo $(($(grep -c 'follows this replica' "$1.log") - $(departures "$1"))); }
busiest=$(for replica in h o p; do echo "$(observers $replica) $replica"; done | sort -n | tail -n 1)
replica=${busiest#* }

before=$(departures "$replica")
restart_replica "$replica"
grep 'passing .* observers' "$replica.log"
(($(departures "$replica") > before)) || fail 'no observer has left ahead of the stop'

# A job whose session had not moved would be killed within this time.
sleep 8
check_jobs
