# What ordinary users and scoped hosts can record, and learn from the records.
. "$here/fleet.sh"
mkdir -p o/app/closed o/secret/plans o/team
chmod 700 o/secret o/app/closed
touch o/app/closed/key
alice='setpriv --reuid 1000 --regid 1000 --clear-groups'
bob='setpriv --reuid 1001 --regid 1001 --clear-groups'
await=(keepfs watchers --wait --timeout 60)
has_problem() { grep -q "$1" o/.keepfs/status; }

: a user sets up the directory, and applies all that she can read
$alice keepfs watch --recursive h/app -- true &
"${await[@]}" --hosts 1 o/app >/dev/null
equal "$(stat -c %u:%a o/.watchers)" 0:1777
touch o/app/f
equal "$("${await[@]}" --json o/app | jq -c 'map([.uid, .code])')" '[[1000,0]]'
$bob "${await[@]}" o/app >/dev/null
fails_with 'no watcher' "${await[@]}" --user root o/app

: another user cannot read, change or remove her record
record=$(echo o/.watchers/*)
never $bob getfattr -n user.watch.record "$record" 2>/dev/null
never $bob setfattr -n user.watch.record -v x "$record" 2>/dev/null
never $bob rm -f "$record" 2>/dev/null

: a user who cannot read all that a watcher does gets no success
keepfs watch --recursive o/app -- true &
"${await[@]}" --hosts 2 o/app >/dev/null
fails_with '1 of 2 watchers cannot be checked' $bob "${await[@]}" o/app

: a private path is named only to those who can find it
keepfs watch --initial h/secret/plans -- false 2>/dev/null &
soon has_problem 'the command that watches a private path failed on h'
keepfs watchers o | grep -q '/secret/plans .* failed with exit code 1'
$bob keepfs watchers o | grep -q '/secret/(private) *unknown'
never $bob grep -r plans o/.keepfs/{status,status.json,watchers.json}
chmod 755 o/secret
soon has_problem 'watches /secret/plans failed'

: a host records only if its token lets it, and watches either way
read_only=$(issue --read-only)
team=$(issue --read /team --write /.watchers)
observe r "$read_only"
observe s "$team"
keepfs watch -it r/team -- sh -c 'echo >>ran.r' 2>>said &
keepfs watch -it --cluster "$read_only" --state c --name c /team -- sh -c 'echo >>ran.c' 2>>said &
keepfs watch -it s/team -- true &
keepfs watch -it --cluster "$team" --state d --name d /team -- true &
soon test -e ran.r -a -e ran.c
"${await[@]}" --hosts 2 o/team >/dev/null
rm ran.*
touch o/team/f
soon test -e ran.r -a -e ran.c
equal "$("${await[@]}" --json s/team | jq -c 'map(.host)')" '["d","s"]'
equal "$(cat said)" ''

: a host cannot tell the version of a path outside its subtrees
keepfs watch -it o/unseen -- true &
"${await[@]}" --hosts 1 o/unseen >/dev/null
version() { keepfs watchers --json "$@" | jq -r 'map(select(.path == "/unseen").version) | .[]'; }
equal "$(version o)" current
soon eval '[ "$(version s)" = unknown ]'
equal "$(version --cluster "$team" --state f --name f /)" unknown

: a host that cannot see the records does not take that for none
fails_with 'read only other paths' keepfs watchers --cluster "$(issue --read /team)" --state e /team
