# A release takes over from a keeper that has answered for the root, and the reverse.
restart
echo 1 >h/file
exec 3>>h/file
flock 3

stop
timeout 5 stat h >/dev/null
cat h/file >read 3>&- & reader=$!
RELEASE=$release start 3>&-
wait $reader
holds read 1

chmod 751 h
restart 3>&-
stop
equal "$(timeout 5 stat -c %a h)" 751
start 3>&-
echo 2 >&3
never flock -n o/file true
equal "$(xargs <o/file)" '1 2'
