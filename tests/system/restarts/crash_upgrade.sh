# This build takes over from a release that has crashed, with its readers and its locks.
echo v1 >h/conf
exec 3<h/conf
flock 3
granted=$(attribute token o/conf)

crash
start 3<&-
grep 'continuing as after a crash' h.log
equal "$(attribute token o/conf) $(cat <&3)" "$granted v1"
never flock -n o/conf true

exec 3<&-
soon flock -n o/conf true
