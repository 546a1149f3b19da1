# A replica of 0.1.9 stores a failed run, whose host dies before the marks. That snapshot has no
# remarks, and its file is cut all the same.
. "$here/../backup/scenarios/stored_scripts.sh"
directories n
flag=--add
restart

store n 'echo old >db' 2>/dev/null
crash_at DirectoryStored begin n 'echo cut >db; exit 1'

relaunch
soon queued /backup/node/n 0
on=o store n 'echo 1 >other' 2>/dev/null
equal "$(restored n)" 'db:old other:1'
grep -q 'db is its last good version' restore.out
