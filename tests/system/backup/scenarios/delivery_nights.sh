# Healthy routines that make several snapshots a night. The status is OK after each step, and a
# restore after the prune gives all files of each night that is kept.
. "$here/../backup/scenarios/nights.sh"
directories 'daily 2' jobs logged dated repeats weekdays split parts numbered
directories 'last 2' counted
directories 'last 1' midnight
directories 'hourly 3' hourly
all='jobs logged dated repeats weekdays split midnight parts counted numbered'

for n in 1 2 3 4; do
    set_clock $n 2
    cron jobs 'dump 400 >db-$DATE.sql' \
        logged 'echo start >>log; pause; dump 400 >db-$DATE.sql; seq 9000 >>log; pause; echo done >>log' \
        dated 'mkdir $DATE; dump 400 >$DATE/crm; pause; dump 1 >$DATE/shop' \
        repeats 'dump 20 >db; pause; dump 20 >db' \
        weekdays 'dump 1 >users.$DAY; pause; dump 400 >db.$DAY' \
        split 'dump 1 >a; pause; dump 400 >b' \
        midnight 'dump 20 >late' \
        parts 'dump 20 >>all; pause; echo end >>all' \
        counted 'dump 20 >db-11; pause; dump 20 >db-12' \
        numbered 'dump 400 >db-11-$DATE; pause; dump 1 >db-12-$DATE'
    is_ok $all

    set_clock $n 3
    cron jobs 'dump 1 >www-$DATE.tar' repeats 'dump 20 >db'
    is_ok $all

    ((n < 4)) || break
    set_clock $n 23
    cron midnight 'dump 20 >early'
done

for hour in 4 5 6 7; do
    set_clock 4 $hour
    cron hourly "night=$hour; dump 20 >a; pause; dump 20 >b"
done
prune 4 $all hourly
is_ok $all hourly

for n in 3 4; do
    date=$(day $n) && day=$(date -ud $date +%a)
    ((n == 4)) && as_of= || as_of=@${date}Z
    equal "$(restored jobs$as_of)" "db-$date.sql=$n www-$date.tar=$n"
    equal "$(restored logged$as_of)" "db-$date.sql=$n log=done"
    equal "$(restored dated$as_of)" "$date/crm=$n $date/shop=$n"
    equal "$(restored dated$as_of:/$date)" "crm=$n shop=$n"
    equal "$(restored repeats$as_of)" db=$n
    equal "$(restored weekdays$as_of)" "db.$day=$n users.$day=$n"
    equal "$(restored split$as_of)" "a=$n b=$n"
    equal "$(restored counted$as_of)" "db-11=$n db-12=$n"
    equal "$(restored numbered$as_of)" "db-11-$date=$n db-12-$date=$n"

    # The restore names the other part of a file, and that is kept.
    equal "$(restored parts$as_of)" all=end
    equal "$(restored parts@$(sed -n 's/.*skipped \([^:]*\): its part.*/\1/p' restore.out))" all=$n
done
equal "$(restored midnight)" 'early=3 late=4'
equal "$(restored "hourly@$(day 4)T05:59Z")" 'a=5 b=5'

# Dated files do not stay for ever, nor do repetitions.
equal "$(for name in $all hourly; do count $name; done | xargs)" '4 6 4 2 4 4 2 4 4 4 6'

# A snapshot that is named is restored alone, and a file is found in any.
newest=$(backup list jobs --json | jq -r '.[-1].snapshot')
equal "$(restored jobs@$newest)" "www-$(day 4).tar=4"
backup restore jobs:/db-$(day 3).sql file >/dev/null 2>&1
equal "$(head -n 1 file)" 3

restored jobs >/dev/null
grep -q 'from 2 snapshots' restore.out

# tar takes the list of files for a comment.
equal "$(tar tf $nodes/jobs/snapshots/latest/stream 2>&1)" "www-$(day 4).tar"

# A frequent job has a break, and a script gains a first step that writes a log.
directories 'daily 2' frequent grown
set_clock 5 2
cron grown 'dump 400 >db'
for hour in {02..41}; do
    ((10#$hour % 10 != 2)) || set_clock 5 $((10#$hour))
    dump 20 >$nodes/frequent/backup/$hour
    echo >$nodes/frequent/commit
done
for n in 8 9; do
    set_clock $n 12
    cron frequent 'dump 20 >$DATE' grown 'echo start >>log; pause; dump 400 >db'
    is_ok frequent grown
done
equal "$(restored grown)" 'db=9 log=start'
