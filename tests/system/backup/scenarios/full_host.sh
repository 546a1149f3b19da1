# Only the node's host prunes, and it needs the kept snapshots for that. So it must come back,
# although its disk never has room for the snapshot that it refused.
. "$here/../backup/scenarios/copies.sh"
end h
mount -m -t tmpfs -o size=10M,mode=700 none h.data/backup
begin h
node web "stream copies=2 keep='last 1'" h
store_random web content >/dev/null
catch_up_all

# The sizes that the replicas have published are now out of date.
head -c 12M /dev/urandom | backup store web >/dev/null
is_skipped() { [ "$(state web h)" = elsewhere ]; }
soon is_skipped

fails_with 'has shrunk' backup store web <content
backup accept web
soon backup prune web
soon is_ok web h
