# A deployment replaces, renames or removes a directory that is mounted alone.
. "$here/remedies.sh"

deploy() { mkdir o/new && echo "$1" >o/new/conf && mv o/app "o/before-$1" && mv o/new o/app; }
mkdir -p o/app o/other/app app other new
echo v1 >o/app/conf
ln -s keepfs bin/mount.keepfs
mount_app() { mount.keepfs "$work/o.data" "$work/app" -o ro,subtree=/app; }
mount_app
mount.keepfs "$work/o.data" "$work/other" -o subtree=/other/app

: a publication keeps the directory
echo v2 >new/conf
keepfs file publish new o/app >/dev/null
holds app/conf v2
checks_as 0 . "$work/app"

: two renames replace it
deploy v3
problem 1 "mounted at $work/app was replaced: its path in the tree leads to another directory"
holds app/conf v2
as_nobody() ( keepfs() { setpriv --reuid nobody keepfs "$@"; }; "$@"; )
as_nobody checks_as 1 'was replaced' "$work/app"
never grep -E 'before-|[ "]/app' {app,other}/.keepfs/status{,.json}
rm -r o/before-v3
checks_as 1 'was replaced' "$work/app"
apply umount
mount_app
is_fine
holds app/conf v3

: a directory above it is renamed, and a link takes its place
mv o/other o/moved
problem 1 'other was renamed or removed: .* leads to no directory'
ln -s moved o/other
checks_as 1 'leads to no directory' "$work/other"
rm o/other
mv o/moved o/other
is_fine
umount app other

: an observer, whose restart mounts the new directory
restart -o subtree=/app
checks_as 0 . "$work/h"
deploy v4
soon checks_as 1 "mounted at $work/h was replaced" "$work/h"
holds h/conf v3
restart -o subtree=/app
holds h/conf v4
checks_as 0 . "$work/h"

: a host that may read only that path loses the old directory
mkdir o/empty
token=$(keepfs token --at o.data --read /empty)
keepfs mount --name scoped --state scoped.data -o subtree=/empty "$token" scoped >scoped.log 2>&1 &
soon checks_as 0 . "$work/scoped"
mv o/empty o/elsewhere
mkdir o/empty
is_reported() { ! keepfs status --check "$work/scoped" >check.log && grep replaced check.log; }
soon is_reported
grep "umount $work/scoped" check.log
