# A restic client gets no old snapshot as the latest from a replica that lacks the newest.
. "$here/../backup/scenarios/common.sh"
mkdir src
KEEPFS_RESTIC_LISTEN=8000 relaunch
listen_on_p() { KEEPFS_RESTIC_LISTEN=8001 launch p; soon is_ready p; }
stop_p() { kill "${pid[p]}" && wait "${pid[p]}"; }
through_p() { at=p.data as_client web "$@"; }

: >o/backup/strategy/restic
node web 'restic keep="last 9"'
echo older >src/f
as_client web backup "$work/src"
soon eval 'ls p.data/backup/node/web/snapshots | grep .'
stop_p
echo newer >src/f
head -c 20M /dev/urandom >src/large
as_client web backup "$work/src"

echo 'restic keep="last 9" bandwidth=256KiB/s' >$nodes/web/strategy
listen_on_p
equal "$(through_p snapshots --json | jq length)" 0

echo 'restic keep="last 9"' >$nodes/web/strategy
stop_p
listen_on_p
soon prints newer through_p dump latest "$work/src/f"
equal "$(through_p snapshots --json | jq length)" 2

# An outage of the others does not keep a client from its data.
eval "$(backup key restic web)"
lose p
crash
equal "$(restic --no-cache -q dump latest "$work/src/f")" newer
