# A stream that fails runs its hook, a setting without an effect is refused, and a source that
# stops raises an alarm.
. "$here/../backup/scenarios/nights.sh"
report='echo "$KEEPFS_NODE $KEEPFS_STRATEGY $KEEPFS_ERROR"'
hook() { echo "failed='echo \$PPID >$work/$1.parent; $report >>$work/$1.told'"; }
is_told() { [ "$(wc -l <"$1.told")" = "$2" ]; }

restart --backups
node db "stream $(hook db)"
node remote "stream $(hook remote)" h
node files "stream $(hook files)"
mkdir $nodes/files/backup
for name in db remote; do
    backup store $name -- echo rows
    catch_up
    never test -e $name.told
    never backup store $name -- sh -c 'echo row; exit 3'
    soon grep "^$name stream .*3" $name.told
done
never backup store files -- sh -c "echo row >$work/$nodes/files/backup/dump; exit 3"
soon is_told files 1
equal "$(cat remote.parent) $(cat db.parent)" "${pid[h]} ${pid[o]}"

RELEASE=shifted relaunch
catch_up
never backup store db -- sh -c 'echo row; exit 4'
soon grep 4 db.told
soon is_told db 2
is_told remote 1
backup check
fails_with 'requires root on a replica' keepfs backup --at h free db --yes

mkdir src && echo 1 >src/file
printf 'exclude = *.tmp\njitter = 1h\n' >o/backup/strategy/shared
node idle "shared command=date before=true
stream before=true"
backup run idle
fails_with 'idle/strategy, line 2: before has no effect' backup check idle
fails_with 'shared, line 1: exclude has no effect' backup check
backup check db
node paths "shared path=$work/src period=1d"
echo 'shared command=date' >$nodes/idle/strategy
backup check

# The last stream lies behind more snapshots than a status reads.
node mixed 'full command=date period=1w'
node weekly 'full command=date alarm=8d
stream alarm=none'
node cron "full path=$work/src"
for name in mixed weekly; do backup store $name -- echo rows; done
for name in cron weekly $(yes mixed | head -17); do backup run $name; done
for name in cron weekly mixed; do backup status $name; done

set_clock 3 0
catch_up
soon grep '^mixed: stream: no good backup since' o/backup/alarms
soon grep '^cron: full .*no good backup since' o/backup/alarms
for name in cron mixed; do fails_with 'set `alarm`' backup status $name; done
backup status weekly
backup pause cron
backup status cron
