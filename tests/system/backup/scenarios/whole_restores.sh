# A restore, the size check and a hold take each snapshot of a `backup` directory whole or not at all.
. "$here/../backup/scenarios/nights.sh"
directories 'hourly 24' deleted grown emptied large jobs
directories 'daily 1' held midnight
directories 'daily 14' weekdays fruitless
# Copies the local directory $1 to the node of that name.
copy() { cp -r $1/. $nodes/$1/backup && echo >$nodes/$1/commit; }
mkdir deleted grown emptied large jobs

# The manifest of `large` and `jobs` lists neither `db` nor `keep`.
set_clock 1 2
night=1
dump 20 | tee {deleted,grown,large}/db {deleted,large}/wal emptied/{a,b} >/dev/null
for name in large jobs; do dump 0 | tee $name/f{1..600} >/dev/null; done
dump 0 | tee {emptied,large}/keep >/dev/null
for name in deleted grown emptied large jobs; do copy $name; done

set_clock 1 3
night=2
rm deleted/wal emptied/{a,b} large/{wal,f*,keep} jobs/*
dump 20 | tee {deleted,grown,large}/db {grown,jobs}/new >/dev/null
for name in deleted grown large jobs; do copy $name; done
never copy emptied 2>/dev/null
has_failed emptied
fails_with 'run it under `keepfs backup store`' backup status emptied

for name in deleted large; do
    equal "$(restored $name)" db=2
    grep -q 'skipped.*its other files are left out' restore.out
done
equal "$(restored grown)" 'db=2 new=2'
never grep skipped restore.out
equal "$(restored jobs | wc -w)" 601

# A file that is left out can still be restored by its name.
backup restore deleted:/wal file >/dev/null 2>&1
equal "$(head -n 1 file)" 1

# The size check reads such listings too, of an earlier snapshot and of the new one.
set_clock 2 2
dump 1 | tee large/f{1..600} large/keep >/dev/null
copy large
rm large/{db,f*}
never copy large 2>/dev/null
rm grown/new
dump 400 >grown/db
copy grown
touch grown/f{1..600} && : >grown/db
never copy grown 2>/dev/null

# A hold of a day keeps what a restore of it reads, until no held day needs it.
step() { dump 20 >$nodes/$1/backup/$2; echo >$nodes/$1/commit; }
held() { wc -l <$nodes/$1/hold; }
set_clock 2 23
step midnight early
set_clock 3 1
step midnight late; step held crm; step held shop
for day in 3 2; do backup hold midnight@$(day $day)Z >/dev/null; done
backup hold held@$(day 3)Z >/dev/null
set_clock 5 2
step midnight late; step held crm; step held shop
prune 5 held midnight
equal "$(restored held@$(day 3)Z) $(restored midnight@$(day 3)Z)" 'crm=3 shop=3 early=2 late=3'

for release in 2:2 3:0; do
    backup hold midnight@$(day ${release%:*})Z --release >/dev/null
    equal "$(held midnight)" ${release#*:}
done
backup hold held@latest >/dev/null
equal "$(held held)" 4
backup hold held@latest --release >/dev/null
backup hold held@$(backup list held --json | jq -r '.[-1].snapshot') >/dev/null
equal "$(held held)" 3

# A failure ends with the same names of another day, and one without files with any good snapshot.
set_clock 6 2
cron weekdays 'dump 20 >db-Mon' fruitless 'dump 20 >db'
set_clock 13 2
cron weekdays 'broken | cat >db-Mon' fruitless 'mkdir daily'
soon eval '[ $(count fruitless) = 2 ]'
has_failed weekdays fruitless
cron weekdays 'dump 20 >db-Tue' fruitless 'dump 20 >other'
has_failed weekdays
is_ok fruitless
set_clock 14 2
cron weekdays 'dump 20 >db-Wed'
is_ok weekdays
