# The part of session.sh that calls every HTTP route, with each of its parameters.

link=$("$keepfs" console login --role admin --at "$data")
url=${link%%/#*}
fetch() { curl --silent --show-error --noproxy '*' --oauth2-bearer "${link#*token=}" "$@"; }
# get ROUTE QUERY, post ROUTE BODY: save the reply, and print it.
get() { fetch --fail "$url/api/v1/$1?${2-}" | tee -a "$out/GET ${1//\// }.json"; }
post() { fetch --fail --json "$2" "$url/api/v1/$1" | tee -a "$out/POST ${1//\// }.json"; }
# Reports are cached, and samples are taken in the background.
reports() { fetch "$url/api/v1/$1" | jq -e "$2"; }

fetch --fail "$url/" "$url/healthz" "$url/readyz" >/dev/null
fetch --fail "$url/metrics" >"$out/GET metrics.metrics"
fetch "$url/api/v1/tree/stat?path=/absent" >"$out/an HTTP error.json"
fetch --include "$url/api/v1/status" | grep -ci '^keepfs-quorum: yes'
get status 'after=0&wait_seconds=1'
until_true reports overview '.backups and .alarms[0] and any(.samples[]; .change_seconds)'
get overview

get tree/list 'path=/app&filter=n&from=conf&limit=1'
get tree/list path=/app
get tree/list path=/
for path in /app/conf /app/link /zk/parent /zk/parent/child /semaphore; do
    get tree/stat path=$path
done
get tree/search 'path=/app&text=two&content=true&limit=9'
get tree/content path=/app/binary
edit=$(get tree/content path=/app/conf | jq '{path: "/app/conf", revision, text: "three"}')
zxid=$(get status | jq -r .zxid)
post tree/edit/preview "$edit"
post tree/edit "$edit"
get tree/history 'path=/app/conf&limit=1'
get tree/history "path=/app&recursive=true&since=1&until=$zxid"
download=$(get ticket "url=/api/v1/tree/download%3Fpath=/app/conf%26zxid=$zxid" | jq -r .url)
test "$(curl --silent --noproxy '*' "$url$download")" = two
undo=$(post tree/undo/preview '{"path": "/app/conf"}' | jq '{path: "/app/conf", to, seen}')
post tree/undo "$undo"
post tree/create '{"path": "/app/created", "text": "one"}'
post tree/rename '{"path": "/app/created", "to": "/app/renamed"}'
post tree/remove '{"path": "/app/renamed"}'

exec 9>"$a/broken"
flock 9
lock=$(get locks filter=/broken | jq '.items[0] | {inode, token}')
post locks/break "$lock"
exec 9>&-
get locks/queue "inode=$(get locks | jq '.items[0].inode')"
get elections filter=leader
get jobs filter=job
get sessions filter=

# The API names a snapshot without its kind.
snapshot=${snapshot/Z-*-/Z-} newest=${newest/Z-*-/Z-}
until_true reports 'backups?node=web' ".nodes[0].newest.snapshot == \"$newest\""
get backups
until_true reports "backups/snapshots?node=web" ".snapshots[0].name == \"$newest\""
get backups/snapshots "node=web&from=$newest"
get backups/files "node=web&snapshot=$newest&path=$scratch/files&from=file"
get backups/compare "node=web&old=$snapshot&new=$newest&path=/&metadata=true"
get backups/download "node=web&snapshot=$newest&path=$scratch/files/file&check=true"
post backups/restore "$(jq -n --arg snapshot "$newest" --arg path "$scratch/files" \
    '{host: "a", node: "web", $snapshot, $path, to: ($path + ".restored")}')"
post backups/schedule "$(jq -n --arg path "$scratch/files" \
    '{host: "a", $path, period: "1mo", keep: "last 1"}')"
post backups/run '{"node": "web", "strategy": "auto"}'
