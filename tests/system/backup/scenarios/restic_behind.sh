# A restic client sees the newest snapshot through a replica that lacks it.
. "$here/../backup/scenarios/common.sh"
mkdir src
KEEPFS_RESTIC_LISTEN=8000 relaunch
kill "${pid[p]}" && wait "${pid[p]}"
KEEPFS_RESTIC_LISTEN=8001 launch p
soon is_ready p
through_p() { at=p.data as_client web "$@"; }

: >o/backup/strategy/restic
node web 'restic copies=1 keep="last 9"'
echo older >src/f
through_p backup "$work/src"
equal "$(through_p dump latest "$work/src/f")" older

echo newer >src/f
as_client web backup "$work/src" || equal $? 3
equal "$(through_p snapshots --json | jq length)" 2
never through_p restore latest --target restored
equal "$(as_client web dump latest "$work/src/f")" newer

# Without a quorum, a replica cannot know the newest one.
eval "$(backup key restic web)"
url=${RESTIC_REPOSITORY#rest:}
list() { curl -s --noproxy '*' -o /dev/null -w '%{http_code}' "${url%/}/snapshots/"; }
equal "$(list)" 200
lose p
crash
soon eval '[ "$(list)" = 503 ]'
