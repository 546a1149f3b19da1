# Under each fault, `status`, `status --cluster` and the console begin with the same line.
restart --http 7480
login=$(keepfs console login --token --role admin --at h.data)
token=$(keepfs token --role mount --at o.data)
api() { curl -sf --noproxy '*' --oauth2-bearer "$login" "127.0.0.1:7480/api/v1/$1" | jq -er "$2"; }
first_line() { keepfs status "$@" | sed -n 1p || :; }
agree() {
    local line=$(first_line "$work/h")
    [[ $line == $1 && $(api overview .summary) == "$line" ]] &&
        [[ $(first_line --cluster "$token" --state far --name far) == "$line" ]]
}
is_fine() { soon agree 'OK: 3 of 3 replicas up, and 1 may fail'; }

mkdir src h/backup/node/near p/backup/node/far
echo data >src/file
for node in near far; do
    echo "full path=$work/src" >o/backup/node/$node/strategy
    soon keepfs backup run $node --at o.data
done
keepfs member transfer o --at o.data
is_fine

: a firewall drops the connections to one replica
ip rule add pref 20 lookup local
ip rule del pref 0
ip rule add pref 10 ipproto tcp dport "${port[p]}" blackhole
soon agree 'WARNING: 1 problem*; 2 of 3 replicas up, and the next failure stops writes'
equal "$(api overview '.margin | tojson')" '{"voters":3,"working":2,"spare":0}'
equal "$(api overview '.members[] | select(.impaired) | .name')" p
ip rule del pref 10
is_fine

: the end of a connection is no sign of life
is_silent_for() {
    jq -e ".members[] | select(.name == \"p\") | .heard_secs_ago > $1" h/.keepfs/status.json
}
kill -STOP "${pid[p]}"
stopped=$SECONDS
soon is_silent_for 4
kill -9 "${pid[p]}"
soon grep 'far: its host p' h/.keepfs/status
is_silent_for $((SECONDS - stopped - 2))

: the backups of an absent replica are part of its problem, and the others are still saved
soon agree 'WARNING: 1 problem, and 1 related; 2 of 3 replicas up*'
keepfs status "$work/h" | grep '^    \* backup of far: its host p'
equal "$(api overview '[.alarms[].related_to] | tojson')" '[null,0]'
soon api overview '.backups | .failed == 1 and .lacking_copy == .nodes - 1'
soon api backups '.lacking_copy == (.nodes | length) - 1'

: an observer is missing
keepfs mount "$(keepfs token --role mount --at o.data)" "$work/g" --name g --state g.data 2>g.log &
guest=$!
soon sh -c 'ls o/backup/.observers/g@*'
equal "$(api sessions .missing_observers.total)" 0
kill $guest
soon api sessions '.missing_observers.items[0].host == "g"'
equal "$(api 'sessions?filter=other' .missing_observers.total)" 0

: without a quorum, failed writes are no throughput
kill -9 "${pid[o]}"
has_no_quorum() {
    local line=$(first_line "$work/h")
    [[ $line == 'CRITICAL: 2 problems, and 4 related; '* && $(api overview .summary) == "$line" ]]
}
soon has_no_quorum
fails_with 'Read-only' touch h/refused
sample() { api overview '.samples | length'; }
has_sample() { touch h/refused 2>/dev/null || (($(sample) >= $1)); }
soon has_sample $(($(sample) + 3))
api overview '.samples[-2:] | all(.changes_per_second == 0 and .change_seconds == null)'
