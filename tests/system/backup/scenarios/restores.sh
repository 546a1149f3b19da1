# A restore that exits with 0 has put all that was asked for in the right place.
. "$here/../backup/scenarios/common.sh"

mkdir live archive real
echo key | tee archive/key3 >real/f
ln -s ../archive/key3 live/key; ln -s real app; ln -s f real/link
node links "full path=$work/live/* path=$work/app"
backup run links
for name in live/key archive/key3 app/f; do equal "$(backup restore "links:$work/$name" -)" key; done
fails_with 'symbolic link' backup restore "links:$work/app/link" -
backup restore links all
holds "all$work/live/key" key
rm archive/key3 real/f
for name in live/key app; do backup restore "links:$work/$name" --in-place; test -L $name; done
equal "$(cat archive/key3 real/f | xargs)" 'key key'

node nested "full path=$work/live path=$work/live/key"
backup run nested
echo bad >archive/key3
prints 'only the link' backup restore "nested:$work/live" --in-place
backup restore "nested:$work/live/key" --in-place
test -L live/key
holds archive/key3 key

fails_with 'typo matches nothing' backup restore "links:$work/app" some --include f --include typo
prints 'typo matches nothing' backup restore "links:$work/app" most --exclude typo

mkdir -p srv/volume && mount -t tmpfs none srv/volume && echo rows >srv/volume/table
node volume "full path=$work/srv"
backup run volume
umount srv/volume
for path in srv srv/volume srv/volume/table; do
    fails_with 'mount it' backup restore "volume:$work/$path" --in-place
done
fails_with 'mount it' backup restore "volume:$work/srv/volume" srv/volume
fails_with 'mount it' backup restore "volume:$work/srv" --in-place --exclude other
backup restore "volume:$work/srv" --in-place --exclude volume
never test -e srv/volume/table
backup restore "volume:$work/srv" --in-place --allow-unmounted
holds srv/volume/table rows

mkdir -p o/app/part o/other
keepfs tree save part.tree --path "$work/o/app/part"
for above in o o/app; do
    fails_with 'nothing was changed' keepfs tree restore part.tree "$work/$above" --delete
done
keepfs tree restore part.tree "$work/o/app/part" --delete
test -d o/other

# The zone `home` has no name, and its clocks have changed since the first dump.
mkdir $nodes/db
echo good >$nodes/db/backup; sleep 1; between=$EPOCHSECONDS; sleep 2
echo bad >$nodes/db/backup
printf 'Zone home 1:00 - WINTER %s\n 2:00 - SUMMER\n' "$(date -u '+%Y %b %d %Tu')" >zone
/usr/sbin/zic -b fat -d . zone
for zone in ":$work/home" America/St_Johns Asia/Kathmandu EST5EDT '<-03>3' ''; do
    for form in -- -u -R -Ins --rfc-3339=seconds +%FT%T +@%s; do
        time=$(TZ=$zone date -d @$between $form)
        equal "$zone $time $(TZ=$zone backup restore "db@$time" - 2>/dev/null)" "$zone $time good"
    done
done
TZ=UTC+3 fails_with 'write an offset' backup restore "db@$(TZ=UTC+3 date)" -
