# Several jobs share a directory, and release 0.1.9 is upgraded between two of them.
export PROGRAM=$release
. "$here/../backup/scenarios/nights.sh"
directories 'last 1' split held failing plain loop
# Has the job $2 of node $1 write the output of command $3, or else a dump.
job() {
    command=${3-dump 40} "${PROGRAM:-keepfs}" backup store $1 ${flag-} --at o -- \
        bash -c "\$command >\$KEEPFS_BACKUP_DIR/$2" 2>said
}
# One command line writes the dump that its environment names.
looped() {
    name=$1 "${PROGRAM:-keepfs}" backup store loop ${flag-} --at o -- \
        bash -c 'dump 40 >$KEEPFS_BACKUP_DIR/$name' 2>said
}
script() { setsid -w bash -ec "cd $nodes/$1/backup; $2"; }
has_good() { grep -qsx 1 $nodes/$1/snapshots/2*/files/$2 || fail "no snapshot of $1 has the good $2"; }

set_clock 1 2
job split crm
job held crm
looped crm
job failing shop
never job failing shop broken
job failing crm
script plain 'dump 40 >db; echo >../commit'

unset PROGRAM
RELEASE=shifted relaunch
flag=--add

: each node needs the operator, who here accepts too early
for name in split held failing plain; do
    prints 'check a restore' backup status $name --verbose
    backup accept $name >/dev/null
    never prints 'check a restore' backup status $name --verbose
done

: a restore names the dump of the same night that it lacks, and a prune keeps that
set_clock 1 3
job held shop
backup hold held@$(day 1)Z >/dev/null
job split shop
fails_with 'from before the upgrade' backup restore split some
equal "$(ls some)" shop
looped shop
fails_with 'from before the upgrade' backup restore loop looped
prune 1 split
has_good split crm

for n in 2 3 4; do
    set_clock $n 2
    job held crm
    job split crm
    job split shop
    never job failing shop broken
    job failing crm
    cron plain 'broken >db'
    set_clock $n 17
    cron plain 'dump 40 >other'
    prune $n split held failing plain
done

equal "$(restored split)" 'crm=4 shop=4'
never grep -qsx 1 $nodes/split/snapshots/2*/files/crm

: a hold of that day has both dumps
has_good held crm
has_good held shop

: the last good dump of a job that fails stays
has_good failing shop
has_good plain db
