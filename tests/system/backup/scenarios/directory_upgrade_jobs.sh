# Several jobs share a directory, and release 0.1.9 is upgraded between two of them.
export PROGRAM=$release
. "$here/../backup/scenarios/nights.sh"
directories 'last 1' split failing plain steps
# Has the job $2 of node $1 write the output of command $3, or else a dump.
job() {
    command=${3-dump 40} "${PROGRAM:-keepfs}" backup store $1 ${flag-} --at o -- \
        bash -c "\$command >\$KEEPFS_BACKUP_DIR/$2" 2>said
}
script() { setsid -w bash -ec "cd $nodes/$1/backup; $2"; }
steps() { script steps 'dump 20 >small; echo >../commit; dump 900 >large; echo >../commit'; }
has_good() { grep -qsx 1 $nodes/$1/snapshots/2*/files/$2 || fail "no snapshot of $1 has the good $2"; }

set_clock 1 2
job split crm
job failing shop
never job failing shop broken
job failing crm
script plain 'dump 40 >db; echo >../commit'
steps

unset PROGRAM
RELEASE=shifted relaunch
flag=--add
for name in plain steps; do backup accept $name >/dev/null; done

: a failure stays open
has_failed failing

: a restore names the dump of the same night that it lacks, and a prune keeps that
set_clock 1 3
job split shop
fails_with 'from before the upgrade' backup restore split some
equal "$(ls some)" shop
prune 1 split
has_good split crm

for n in 2 3 4; do
    set_clock $n 2
    job split crm
    job split shop
    never job failing shop broken
    job failing crm
    cron plain 'broken >db'
    set_clock $n 17
    cron plain 'dump 40 >other'

    : the size of a part says nothing of the directory
    steps
    prune $n split failing plain
done

equal "$(restored split)" 'crm=4 shop=4'
never grep -qsx 1 $nodes/split/snapshots/2*/files/crm

: the last good dump of a job that fails stays
has_good failing shop
has_good plain db
