. "$here/fleet.sh"
mkdir o/{config,jobs}
token=$(issue --read /config --write /jobs)
observe s "$token"
start_jobs s

# No replica answers for 2.7 s, again and again.
left() { grep -c 'stopped following.*did not answer' s.log || :; }
has_lease() { jq -e ".quorum and .session_left_ms $1" s/.keepfs/status.json; }
for _ in 1 2 3; do
    kill -STOP "${pid[h]}" "${pid[o]}" "${pid[p]}"
    sleep 2.7
    never holds <(followed s) nobody
    kill -CONT "${pid[h]}" "${pid[o]}" "${pid[p]}"

    # A leader that wakes reports no quorum at first, and the host may leave it for a replica that
    # has answered. By the second renewal of the lease, the host has either moved or stayed.
    soon has_lease '> 6000'
    soon has_lease '< 6000'
    soon has_lease '> 6000'
done
equal "$(left)" 0
check_jobs

# One replica hangs. The host leaves it, and reports it until it is back.
hung=$(followed s)
kill -STOP "${pid[$hung]}"
reports() { [[ $("$@" 2>&1) == WARNING*"replica $hung is unreachable"* ]]; }
soon reports keepfs status --check "$work/s"
never holds <(followed s) "$hung"
soon reports keepfs status --check --cluster "$token" --state client --name client
check_jobs

kill -CONT "${pid[$hung]}"
soon keepfs status --check "$work/s"
