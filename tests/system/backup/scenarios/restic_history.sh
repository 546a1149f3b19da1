# A restic client's snapshots have the times and the groups that restic gives them.
. "$here/../backup/scenarios/common.sh"
KEEPFS_RESTIC_LISTEN=8000 relaunch
: >o/backup/strategy/restic
node web 'restic keep="daily 4"'
mkdir srv other
export RESTIC_PASSWORD=old RESTIC_FROM_PASSWORD=old TZ=UTC
day() { date -d "@$((began - $1 * 86400))" +%F; }
began=$EPOCHSECONDS

restic -q -r old init
for age in 1 4 2 3; do
    echo "day $age" >srv/f
    restic -q --no-cache -r old backup --time "$(day $age) 02:00:00" "$work/srv"
done
echo today >srv/f
as_client web backup "$work/srv"
as_client web copy --from-repo old

equal "$(going web)" 1
grep -q "^goes = $(day 4)T02" $nodes/web/prune
equal "$(backup restore "web:$work/srv/f" -)" today
equal "$(backup restore "web@$(day 2):$work/srv/f" -)" 'day 2'
holds "$nodes/web/snapshots/latest/files$work/srv/f" today

# A time in the future counts as now. Another host has a group of its own.
node db 'restic keep="within 1d"'
as_client db backup "$work/srv"
as_client db backup --time '2099-01-01 00:00:00' "$work/srv"
equal "$(going db)" 0
as_client db backup --host second "$work/srv"
prints "$work/srv on second" backup list db
echo 'restic keep="last 1"' >$nodes/db/strategy
equal "$(going db)" 1

# One of two paths is empty. A good backup of another source does not hide that.
echo 1 >other/f
as_client db backup "$work/srv" "$work/other"
rm other/f
as_client db backup "$work/srv" "$work/other"
as_client db backup "$work/srv"
fails_with "nothing is left in $work/other" backup status db --verbose
backup accept db
backup status db

# The same with relative paths, and with an empty source under a new host name.
node app restic
echo 1 >other/f
as_client app backup srv other
as_client app backup other
rm other/f
as_client app backup srv other
as_client app backup --host pod2 other
equal "$(backup accept app | wc -l)" 2

# A new host may be small, or have an empty directory. That only warns, and displaces nothing.
node fleet 'restic keep="last 1"'
# Backs up both directories as host $1, and expects the health $2 and the words $3 in the status.
from_host() {
    as_client fleet backup --host $1 "$work/srv" "$work/other"
    equal "$1 $(health fleet)" "$1 $2"
    prints "$3" backup status fleet --verbose || fail "$(backup status fleet --verbose)"
}
seq 20000 | tee srv/f >other/f
as_client fleet backup --host large "$work/srv" "$work/other"
echo 1 | tee srv/f >other/f
from_host small warning 'host small is much smaller'
rm other/f
from_host bare warning "$work/other is empty on this new host"
equal "$(going fleet)" 0
from_host large failed "nothing is left in $work/other"
