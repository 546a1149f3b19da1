# An edit of a strategy that ends the backups of a source is a problem until it is confirmed.
. "$here/../backup/scenarios/common.sh"
mkdir -p srv/db etc
echo 1 | tee srv/db/f >etc/f
srv=$work/srv etc=$work/etc number=0

while IFS='|' read -r before after dropped; do
    name=n$((++number))
    node $name "${before//;/$'\n'}"
    backup run $name </dev/null
    echo "${after//;/$'\n'}" >$nodes/$name/strategy
    backup run $name </dev/null

    if [ -n "$dropped" ]; then
        fails_with "no task saves $dropped" backup status $name --verbose
        soon grep "^$name: no task saves" o/backup/alarms
        backup accept $name
    fi
    soon backup status $name
done <<END
full path=$srv|increment path=$etc|$srv any more
full path=$srv path=$etc|full path=$etc|$srv any more
full path=$srv period=1d|full path=$srv|$srv on a schedule
full path=$srv/db|full path=$srv exclude=db|$srv/db
full command=date;full command=id|full command=id|the output of \`date\`
full path=$srv|increment path=$srv path=$etc period=1d|
full path=$srv/db|full path=$srv|
full path=$srv/db|full path=$srv/*|
full name=app command=date|full name=app command='date -u'|
END

# The problem outlasts the daemon, and ends when the task is back.
echo "full path=$srv" >$nodes/n1/strategy
relaunch
soon prints "no task saves $etc" backup status n1 --verbose
echo "full path=$etc" >>$nodes/n1/strategy
backup run n1
soon backup status
