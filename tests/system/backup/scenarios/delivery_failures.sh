# Routines that lose a dump while their other deliveries succeed. The node fails until the dump is
# back, and no prune takes its last good version.
. "$here/../backup/scenarios/nights.sh"
at_once='broken shrunk second dated thinned apart audit stopped'
# Only a night that is over shows that its last dumps are missing.
later='missing third most'
directories 'daily 1' $at_once $later retried accepted forgotten
mkdir tree

# $1 is the size of the dumps that can shrink, and $2 the command of those that can fail.
routines() {
    cron broken "$2 | cat >crm-\$DATE; pause; dump 50 >shop-\$DATE" \
        shrunk "dump $1 >db-\$DATE; pause; dump 400 >www-\$DATE" \
        second "dump 400 >www; pause; dump $1 >db" \
        dated "dump 400 >www-\$DATE; pause; dump $1 >db-\$DATE-\$DAY" \
        thinned "cp -r $work/tree .; pause; dump 400 >other" \
        apart "$2 | cat >crm" \
        audit "dump $1 >>audit_log.sql" \
        stopped "((night == 3)) || $2 | cat >crm; pause; dump 50 >shop" \
        missing "echo start >>log; pause; (($1 < 400)) || dump 400 >db; pause; echo done >>log" \
        third "echo start >>log; pause; dump 20 >conf; pause
            (($1 < 400)) || { dump 400 >db; pause; dump 50 >www; }" \
        most "dump 20 >a; (($1 < 400)) || for db in b c; do pause; dump 250 >\$db; done" "${@:3}"
    set_clock $night 15
    cron apart 'dump 50 >shop'
}
fill() { for file in {a..z}; do dump 10 >tree/$file; done; }

set_clock 1 2
fill
routines 400 'dump 50' accepted 'dump 400 >db; pause; dump 400 >www' forgotten 'dump 50 >db'
is_ok $at_once $later accepted forgotten

set_clock 2 2
rm tree/[b-z]
routines 1 broken accepted 'dump 1 >db; pause; dump 400 >www' \
    retried 'broken | cat >crm; pause; dump 50 >shop; pause; dump 50 >crm' \
    forgotten 'broken | cat >once; pause; dump 50 >db'
has_failed $at_once accepted forgotten
is_ok retried
soon prints 'until its files arrive again' keepfs status o

# A restore names what it leaves out.
equal "$(restored broken)" "shop-$(day 2)=2"
grep -q 'skipped.*suspect' restore.out

backup accept accepted >/dev/null
backup forget forgotten@$(backup list forgotten --json | jq -r '.[-2].snapshot') >/dev/null
is_ok accepted forgotten
equal "$(restored accepted)" 'db=2 www=2'
never backup accept broken 2>/dev/null

prune 2 $later
set_clock 3 2
routines 1 broken accepted 'dump 1 >db; pause; dump 400 >www'
prune 3 $at_once $later
has_failed $at_once $later
is_ok accepted
for file in broken:/crm-$(day 1) shrunk:/db-$(day 1) {second,missing,third}:/db \
    dated:/db-$(day 1)-$(date -ud $(day 1) +%a) thinned:/tree/z {apart,stopped}:/crm audit:/audit_log.sql most:/b; do
    rm -f file
    backup restore $file file >/dev/null 2>&1 || fail "$file is pruned"
    equal "$file $(head -n 1 file)" "$file 1"
done

set_clock 4 2
fill
routines 400 'dump 50'
is_ok $at_once $later

# A small first step is still known, although it has failed for two nights.
set_clock 5 2
cron most 'dump 20 >a' missing 'echo start >>log'
is_ok $later

# One `accept` is enough for names that rotate, and for a small job long after a large one.
directories 'daily 7' rotating distant
for n in 6 7 8 9; do
    set_clock $n 2
    cron rotating "dump $((n < 8 ? 400 : 1)) >db.$((n % 2))" distant 'dump 400 >db'
    set_clock $n 15
    cron distant 'dump 1 >www-$DATE'

    case $n in
    6) has_failed distant; backup accept distant >/dev/null ;;
    8) has_failed rotating; backup accept rotating >/dev/null ;;
    *) is_ok rotating distant ;;
    esac
done
