# A script makes slow dumps on the local disk, and moves each into a `backup` directory.
. "$here/../backup/scenarios/common.sh"
cat >dump <<'END'
{ sleep 3; echo $2; } >$1.$2 && mv $1.$2 h/backup/node/$1/backup/$2
END
declare -A scripts=(
    [commits]='for db in a b c; do set commits $db; . ./dump; done; echo >h/backup/node/commits/commit'
    [nested]='for db in a b c; do timeout 60 sh dump nested $db; done'
    [xargs]='echo a b c | xargs -n 1 sh dump xargs'
    # This one has a log, and keeps writing a file until it sees its snapshot.
    [polls]='exec >log; for db in a b c; do echo $db >h/backup/node/polls/backup/$db; done
        until ls h/backup/node/polls/snapshots >seen 2>&1; do sleep 0.1; done'
)

running=
for name in "${!scripts[@]}"; do
    mkdir -p h/backup/node/$name/backup
    setsid -w bash -ec "${scripts[$name]}" & running+=" $!"
done
for script in $running; do soon is_gone $script; wait $script; done

for name in "${!scripts[@]}"; do
    soon test -e $nodes/$name/snapshots/latest/files/c
    backup restore $name back-$name
    equal "$name $(cat back-$name/* | xargs)" "$name a b c"
done
