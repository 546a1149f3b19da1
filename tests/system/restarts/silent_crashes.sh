# After a crash, a file is old or new, or its writer got an error, or the status names it.
mkdir o/atomic o/plain
soon keepfs role o/atomic --atomic

# The daemon has answered the OPEN of a redirection, and its truncation reaches the successor.
for file in atomic/f plain/f; do
    echo old >h/$file
    redirect() { sh -c "echo new >h/$file" 2>error & writer=$!; }
    crash_at OpenAnswered redirect
    start
    never wait $writer
    grep -q 'Input/output error' error
    holds o/$file old
done
truncate -s 0 h/plain/f
holds o/plain/f ''

# Only a truncation that is lost is reported, and only until the file is written again.
for name in atomic/list plain/list plain/written plain/appended; do echo old >h/$name; done
touch h/plain/lock
mkfifo go
sh -c 'exec 3>h/atomic/list 4>h/plain/list 5>h/plain/written 6>>h/plain/appended 7>h/plain/lock
    echo new >&5; : >opened; read line <go' & holder=$!
soon test -e opened
restart
crash
start
echo >go
wait $holder
soon grep -q 'not saved' h/.keepfs/status
equal "$(grep -oE '\S+ was not saved' h/.keepfs/status | cut -d ' ' -f 1 | sort -u | xargs)" \
    '/atomic/list /plain/list'
: >h/atomic/list >h/plain/list
soon not grep -q 'not saved' h/.keepfs/status

# A directory of a snapshot is copied whole, although the kernel has known it before the crash.
mkdir -p source/etc source/www o/backup/node/n
echo one >source/etc/one
echo two >source/www/two
echo "full path=$work/source" >o/backup/node/n/strategy
soon keepfs backup run n --at o
stored=h/backup/node/n/snapshots/latest/files$work/source
soon ls -l "$stored"
crash
start
sleep 0.5
cp -r "$stored" restored
diff -r source restored
