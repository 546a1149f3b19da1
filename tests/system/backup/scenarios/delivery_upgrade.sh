# The deliveries of 0.1.7 list no files. After the upgrade a failure lasts, and no new one begins.
export PROGRAM=$release
. "$here/../backup/scenarios/nights.sh"
directories 'daily 7' failing first last gradual missing links
mkdir tree
ln -st tree /target{1..60}

for n in 1 2; do
    set_clock $n 2
    cron failing "dump 400 >www; pause; dump $((n == 1 ? 400 : 1)) >db" \
        first 'dump 1 >conf; dump 400 >db' last 'dump 400 >db; dump 1 >conf' \
        gradual "dump $((n == 1 ? 400 : 100)) >db" missing 'echo start >>log; pause; dump 400 >db' \
        links "cp -a $work/tree .; dump 1 >index"
done
cron gradual 'dump 25 >db'
# As a prune under a longer rule would.
backup forget gradual@$(backup list gradual --json | jq -r '.[1].snapshot') >/dev/null

unset PROGRAM
RELEASE=shifted relaunch
for n in 3 4; do
    set_clock $n 2
    cron failing 'dump 400 >www; pause; dump 1 >db' \
        first 'dump 1 >conf; pause; dump 400 >db' last 'dump 400 >db; pause; dump 1 >conf' \
        gradual 'dump 25 >db' missing 'echo start >>log' links "cp -a $work/tree .; dump 1 >index"
    has_failed failing
    is_ok first last gradual links
done
has_failed missing
equal "$(restored first) $(restored last)" 'conf=4 db=4 conf=4 db=4'

set_clock 5 2
cron failing 'dump 400 >www; pause; dump 400 >db'
is_ok failing
