# A host dies before the file of its script has its mark. The next host keeps the file if the script
# has succeeded, and otherwise has its last good version. $ENDING says how far the script has come.
. "$here/../backup/scenarios/stored_scripts.sh"
directories n
flag=--replace
store n 'echo old >db; ln db a' 2>/dev/null

case $ENDING in
success) crash_at DirectoryStored begin n 'echo new >db; ln db a' ;;
failure) crash_at DirectoryStored begin n 'echo cut >db; ln db a; exit 1' ;;
none) begin n "echo cut >db; ln db a; touch $work/written; $until_go"; soon test -e written; crash ;;
esac

soon queued /backup/node/n 0
before=$(count n)
# Only the second name of the file remains.
rm $nodes/n/backup/a
echo 1 >$nodes/n/backup/other
echo >$nodes/n/commit
soon not prints $before count n

if [ $ENDING = success ]; then
    equal "$(restored n)" 'db:new other:1'
    soon has_health ok n
else
    equal "$(restored n)" 'db:old other:1'
    grep -q 'db is its last good version' restore.out
    soon has_health failed n
fi

on=o store n 'echo again >db; ln db a' 2>/dev/null
equal "$(restored n)" 'a:again db:again'
soon has_health ok n
[ $ENDING = success ] || exit 0

# A snapshot that is suspect only for its size has good files.
start
directories shrunk
echo "stream keep='last 5'" >$nodes/shrunk/strategy
store shrunk 'echo old >db; head -c 30M /dev/zero >large' 2>/dev/null
crash_at DirectoryStored begin shrunk 'echo new >db'
soon queued /backup/node/shrunk 0
has_states shrunk 'complete suspect'
on=o by_itself shrunk 'echo 1 >other'
backup accept shrunk >/dev/null
equal "$(restored shrunk)" 'db:new other:1'

# A good retry ends the stand-in without its mark, whichever host makes the next snapshot.
flag=--add
start
for next in h o; do
    directories retried-$next
    store retried-$next 'echo old >db' 2>/dev/null
    never store retried-$next 'echo cut >db; exit 1' 2>/dev/null
    crash_at DirectoryStored begin retried-$next 'echo new >db'

    if [ $next = h ]; then start; fi
    soon queued /backup/node/retried-$next 0
    on=$next store retried-$next 'echo 1 >other' 2>/dev/null
    equal "$(restored retried-$next)" 'db:new other:1'
done
