# A dump breaks off while the rest of its script goes on. The node fails, and no number of failed
# nights and prunes takes the last good version.
. "$here/../backup/scenarios/nights.sh"
all='middle weekdays fresh removed finished'
directories 'daily 1' $all retried forgotten private
chmod 750 $nodes/private/backup
states() { backup list $1 --json | jq -r '.[].state' | xargs; }
# Succeeds if the last restore has named the file $1.
has_named() { grep -v skipped restore.out | grep -qw "$1"; }
three() { echo "dump 40 >crm; pause; $1 >shop; pause; dump 40 >wiki"; }

set_clock 1 2
cron middle "$(three 'dump 40')" fresh 'dump 40 >old' \
    weekdays 'dump 40 >monday; chmod 600 monday; dump 40 >tuesday' \
    removed 'dump 40 | tee lost >other' finished 'dump 40 | tee copied >other' \
    retried 'dump 40 >crm' forgotten 'dump 40 >db' private 'dump 40 >db'
is_ok $all

set_clock 2 2
dump 40 >copied
cron middle "$(three broken)" weekdays 'rm monday; broken >monday' fresh 'broken >partial' \
    removed 'broken >lost' finished "cp -p $work/copied $work/missing . 2>/dev/null" \
    retried 'broken >crm; pause; dump 40 >shop; pause; dump 40 >crm' \
    forgotten 'broken >once' private 'broken >secret'
has_failed $all forgotten private
equal "$(restored middle)" 'crm=2 shop=1 wiki=1'
grep -q 'skipped.*suspect' restore.out
equal "$(restored weekdays)" 'monday=1 tuesday=1'

: the reason names a file only if everybody may list the directory
prints partial backup status fresh --verbose
never prints secret backup status private --verbose
never grep secret $nodes/private/{status,snapshots/*/manifest}

: a failure ends when its names are written again, or with its snapshot
is_ok retried
equal "$(states retried)" 'complete suspect suspect complete'
restores retried
never backup accept forgotten 2>/dev/null
backup forget forgotten@$(newest forgotten) >/dev/null
cron forgotten 'dump 40 >db'
is_ok forgotten

: or after twelve hours
set_clock 2 13
cron weekdays 'dump 40 >tuesday'
has_failed weekdays
prune 2 $all

for n in 3 4; do
    set_clock $n 2
    cron middle "$(three broken)" weekdays 'dump 40 >tuesday' fresh 'dump 40 >old' \
        removed 'rm -f lost; dump 40 >other' finished 'dump 40 >other'
    prune $n $all
    has_failed middle
    is_ok weekdays fresh removed finished

    # The good snapshot of `middle` is from before the night's failure.
    equal "$(restored middle)" "crm=$n shop=1 wiki=$((n - 1))"
    has_named shop
    never has_named crm
    equal "$(backup restore middle:/shop - 2>restore.out | sed -n 1p)" 1
    has_named shop

    equal "$(restored weekdays)" "monday=1 tuesday=$n"
    has_named monday
    equal "$(stat -c %a back/monday)" 600
    # A file without a good version is restored as it is.
    restores fresh
    has_named partial
    restores removed
    never has_named lost
    # cp had finished this file before it failed.
    restores finished
    never has_named copied

    # The next night begins without the spool.
    RELEASE=shifted relaunch
done

: the file of the failed work can still be read, although its own snapshot is pruned
# The only suspect one that stays is that of the good work at 13:00.
equal "$(backup list weekdays --json | jq -r '.[] | select(.state == "suspect").snapshot[11:13]')" 13
cat $nodes/weekdays/backup/monday >/dev/null

: a good version ends the stand-in
set_clock 5 2
cron middle "$(three 'dump 40')" weekdays 'dump 40 >monday' fresh 'dump 40 >partial'
is_ok $all
for name in middle:shop weekdays:monday fresh:partial; do
    restores ${name%:*}
    never has_named ${name#*:}
done
