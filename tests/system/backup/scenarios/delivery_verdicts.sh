# A long rule or a hold keeps the first night, while the prunes take those that explain the later
# ones. No failure begins because of that.
. "$here/../backup/scenarios/nights.sh"
directories 'daily 1 yearly 3' accepted gradual
directories 'daily 1' renamed

set_clock 1 2
cron accepted 'dump 400 >db' gradual 'dump 400 >db' \
    renamed 'dump 400 | tee db >www; pause; dump 1 | tee db >www'
has_failed renamed
for id in $(backup list renamed --json | jq -r '.[].snapshot'); do
    backup hold renamed@$id >/dev/null
done

set_clock 2 2
cron accepted 'dump 1 >db' gradual 'dump 100 >db' renamed 'dump 400 >db; pause; dump 400 >www'
has_failed accepted
backup accept accepted >/dev/null

for n in 3 4 5; do
    set_clock $n 2
    cron accepted 'dump 1 >db' gradual 'dump 25 >db' renamed 'dump 400 | tee db.gz >www'
    ((n > 3)) || continue
    prune $n accepted gradual renamed
    is_ok accepted gradual renamed
done
equal "$(restored accepted) $(restored gradual)" 'db=5 db=5'

# A job that runs more than once in a night can decline gradually too.
directories 'within 7d' frequent
hour=0
for size in 400 100 25 25 25; do
    set_clock 6 $((hour += 8))
    cron frequent "dump $size >db"
done
is_ok frequent
