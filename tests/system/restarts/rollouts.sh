# Watchers on `h`, on `o` and without a mount apply /app. Their command fails for a file that says
# `broken`, and waits while the file `hold.HOST` exists.
. "$here/fleet.sh"
remote=(--cluster "$(issue)" --state client --name client)

: the records are no work of a user: they neither fill a new tree nor take its undo
mkdir o/first
keepfs watch o/none -- true &
keepfs watchers --wait --hosts 1 o/none >/dev/null
keepfs undo o >/dev/null
never test -e o/first
keepfs tree save new --at o.data >/dev/null
mkdir o/second
fails_with 'has an empty tree' keepfs tree restore new o --delete
kill $!

mkdir o/app source
echo good | tee source/{a,b} >/dev/null
publish() { keepfs file publish --delete source o/app >/dev/null; }
publish
program() { printf '#!/bin/sh\n%s\n' "$2" >"bin/$1" && chmod +x "bin/$1"; }
program reload 'echo >>"runs.$1"; while [ -e "hold.$1" ]; do sleep 0.05; done; ! grep -rqs broken "$2"'

declare -A watcher
watch_on() {
    keepfs watch --recursive --together "$1/${2-app}" -- reload "$1" "$1/${2-app}/" 2>>watch.log &
    watcher[$1]=$!
}
await() { keepfs watchers --wait --timeout "${limit-60}" "$@" >table; }
states() { keepfs watchers --json "$@" | jq -r 'map("\(.host):\(.version):\(.code)") | join(" ")'; }
states_are() { [ "$(states "${@:2}")" = "$1" ]; }
problems() { jq -r '.problems[] | select(.kind == "watcher").message' o/.keepfs/status.json; }
problems_are() { [ "$(problems)" = "$1" ]; }
runs_are() { [ "$(wc -l <"runs.$1")" = "$2" ]; }

: no watcher is no success, and neither is one that only prints
keepfs watch o/app >/dev/null &
fails_with 'no watcher is recorded' await o/app
watch_on h
watch_on o
keepfs watch "${remote[@]}" --recursive --together /app -- reload client o/app 2>>watch.log &
await --hosts 3 o/app
equal "$(states h/app/a)" 'client:current:null h:current:null o:current:null'
limit=2 fails_with 'only 3 of 4 hosts' await --hosts 4 o/app

: a failure is one problem, until the undo has been applied
echo broken >source/a
publish
fails_with '3 of 3 watchers failed' await "${remote[@]}" /app
soon problems_are 'the command that watches /app failed on client, h, o'
keepfs undo o/app >/dev/null
await h/app
equal "$(states "${remote[@]}")" 'client:current:0 h:current:0 o:current:0'
soon problems_are ''

: the results are in neither the history nor a saved tree
never grep xattr <(keepfs history o/.watchers | grep /.watchers/)
keepfs tree save saved --at o.data >/dev/null
never grep -q user.watch.record saved

: a command that began before the change does not count, even if the change is taken back
touch hold.h
echo new >o/app/c
soon runs_are h 3
rm o/app/c
soon states_are 'client:current:0 h:behind:0 o:current:0' o/app
limit=2 fails_with '1 of 3 watchers did not apply' await o/app
rm hold.h
await o/app
runs_are h 4

: a watcher that is killed takes its problem along, and fails the wait
touch hold.h
echo broken >o/app/a
soon problems_are 'the command that watches /app failed on client, o'
fails_with '2 of 3 watchers ended' await o/app &
waiting=$!
soon pgrep -f 'watchers --wait'
soon sh -c "grep -q nanosleep /proc/$(pgrep -f 'watchers --wait')/task/*/wchan"
kill -9 "${watcher[h]}" "${watcher[o]}"
wait $waiting
soon problems_are 'the command that watches /app failed on client'
rm hold.h runs.*
keepfs undo o/app >/dev/null

: a link that is turned away and back is a new version
mkdir o/v1 o/v2
ln -s v1 o/live
watch_on h live
await --hosts 1 o/v1
touch hold.h
ln -sfn v2 o/live
soon runs_are h 1
ln -sfn v1 o/live
equal "$(states o/live)" h:behind:null
rm hold.h
await "${remote[@]}" /live

: a record that is lost comes back
rm o/.watchers/*
await --hosts 1 o/live
kill "${watcher[h]}"

: a success for one file does not hide the failure for another of the same change
keepfs watch h/app -- sh -c '! grep -q broken "$KEEPFS_PATH"' 2>>watch.log &
await --hosts 2 o/app
echo newer >source/b
publish
fails_with '2 of 2 watchers failed' await o/app
kill $!

: the records start no watcher of the root, and one of the records has none
keepfs watch --recursive h -- sh -c 'echo "$KEEPFS_PATH" >>root' &
keepfs watch --recursive "${remote[@]}" / -- sh -c 'echo "$KEEPFS_PATH" >>root' &
keepfs watch --initial o/.watchers -- touch records &
await --hosts 2 o/v2
mkdir o/backup/node/db
echo dump >o/backup/node/db/backup
touch o/v2/f
await o/v2
soon test -e records
grep -q /v2/f root
never grep watchers root
never grep /.watchers <(keepfs watchers o)
