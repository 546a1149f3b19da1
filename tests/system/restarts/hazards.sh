# The log and the status name a misuse while it lasts.
is_reported() { soon grep -E "$2" "$1/.keepfs/status"; soon grep -E "$2" "$1.log"; }
is_fine() { for host in h o; do soon keepfs status --check "$work/$host"; done; }

: flock on a directory, whose path is private at first
mkdir -p h/app/db && chmod 700 h/app
flock -F h/app/db sleep 300 & holder=$!
soon grep "process $holder has an flock on the directory inode" h/.keepfs/status
soon grep 'flock on the directory /app/db' h.log
chmod 755 h/app
is_reported h 'flock on the directory /app/db'
kill $holder
is_fine

: a locked file gets a successor
count=0
for replace in 'rm $0' 'sed -i s/a/b/ $0' 'mv $0 $0~; touch $0; rm $0~'; do
    file=f$((++count))
    flock -F h/$file sleep 300 & holder=$!
    soon queued /$file 1
    sh -c "$replace" o/$file
    is_fine
    flock -F o/$file sleep 300 & second=$!
    for host in h o; do is_reported $host "/$file was replaced .* h:$holder .* o:$second "; done
    kill $holder $second
    is_fine
done

: a job hangs, is not started any more, and is retired
keepfs once fine --per hour --at "$work/h" true
keepfs once report --per 2s --at "$work/h" -- sh -c "$until_go" & job=$!
is_reported o 'job report has been running for two periods'
keepfs status --check "$work/o" && fail 'no warning' || equal $? 1
touch go
wait $job
is_reported o 'job report has not started for two periods'
keepfs status "$work/o" | grep 'remove /once/report'
rm o/once/report
is_fine
