# What counts as a backup if a script writes no file, or its program does not end.
. "$here/../backup/scenarios/nights.sh"
settings=alarm=26h directories 'daily 7' cleaned written committed stored
directories 'daily 7' emptied remade taken service lasting
has_alarm() { prints 'alarm = ' backup status $1 --verbose; }

set_clock 1 2
two='dump 4 >a; dump 4 >b'
cron cleaned "$two" written "$two" committed "$two" stored "$two" emptied "$two" remade "$two" taken "$two"

: a directory without files makes no snapshot
cron emptied 'rm a b; mkdir -p d/e'
fails_with 'No data' sh -c "/bin/echo >$nodes/emptied/commit"
equal "$(count emptied) $(restored emptied)" '1 a=1 b=1'

: a missing directory fails the node, unless a strategy takes it over
rm -r $nodes/{remade,taken}/backup
fails_with '`backup` directory is missing' backup status remade
soon prints '`backup` directory is missing' keepfs status o
equal "$(restored remade)" 'a=1 b=1'
mkdir $nodes/remade/backup
echo "full path=$work/disk/taken" >$nodes/taken/strategy
backup run taken >/dev/null
is_ok remade taken

: a service that a script leaves behind delays no snapshot, but one that has written does
setsid python3 -c "import time; open('$nodes/lasting/backup/a', 'w').write('1'); time.sleep(600)" &
lasting=$!
soon test -s $nodes/lasting/backup/a
setsid bash -c "mkdir $nodes/service/backup/d; dump 1 >$nodes/service/backup/d/a; exec sleep 600 >db" &
service=$!
soon test -e $nodes/service/snapshots/latest/files/d/a
equal "$(count lasting)" 0
echo >$nodes/lasting/commit
holds $nodes/lasting/snapshots/latest/files/a 1
is_ok service lasting
kill $service $lasting

: a clean-up makes a snapshot, which does not put off the alarm
set_clock 2 2
cron cleaned 'rm a' written 'rm a; dump 4 >c' committed 'echo >../commit'
adding stored true 2>/dev/null
for name in cleaned committed stored; do equal "$name $(count $name)" "$name 2"; done
restores cleaned

set_clock 2 5
catch_up
has_alarm cleaned
is_ok written committed stored
