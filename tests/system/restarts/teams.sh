# Hosts `s` and `t` belong to one team, and `x` to another. No token has /lock.
. "$here/fleet.sh"
mkdir -p o/{shop,bank,common,stage} o/lock/shop o/backup/node/{s,other} src
echo old | tee o/shop/app.conf o/common/{hosts,secret} o/bank/f >src/f
echo s >o/backup/node/s/host
shop=$(issue --write=/{shop,lock/shop,backup/node/s} --read=/{common/hosts,backup/strategy})
observe s "$shop" --backups
observe t "$shop"
observe x "$(issue --read /bank --write /bank)"
remote=(--cluster "$shop" --state client --name client)

# Takes the lock $2 on host $1, which is `remote` for a command without a mount.
lock() {
    if [ "$1" = remote ]; then keepfs lock "${remote[@]}" "/$2" "${@:3}"; else keepfs lock "$1/$2" "${@:3}"; fi
}
equal "$({
    lock s lock/shop -- true
    lock remote shop/l -- true
    keepfs once s/shop/daily --per day -q true
} 2>&1)" ''

# A job waits for its predecessor, wherever each runs and whatever becomes of the lock file.
replace() { touch o/shop/d/new; mv o/shop/d/{new,job}; }
remove() { rm o/shop/d/job; }
move_out() { mv o/shop/d "$(mktemp -u o/stage/XXXXXX)"; mkdir o/shop/d; }
mkdir o/shop/d
for pair in s:t s:o o:s remote:s s:remote; do
    for change in replace remove move_out; do
        # A scoped job is ended when its lock leaves the scope, but has time to stop.
        rm -f began go said
        lock "${pair%:*}" shop/d/job -- sh -c "trap '' TERM; touch began; $until_go" 2>/dev/null &
        first=$!
        soon test -e began
        $change
        lock "${pair#*:}" shop/d/job -- touch ran 2>said &
        soon test -s said -o -e ran
        [ $change = move_out ] && [ "${pair%:*}" != o ] || test ! -e ran || fail "$pair, $change: both ran"

        touch go
        wait $first || equal $change move_out
        wait $!
        rm ran
    done
done

# Another team neither sees nor ends a job.
rm go began
lock s shop/job -- sh -c "touch began; $until_go" & first=$!
soon test -e began
keepfs lock x/bank/job -- cat x/.keepfs/{locks,sessions}.json >seen
never grep -E 'shop|"s"' seen
never keepfs unlock --break x/lock 2>/dev/null
touch go
wait $first

# A file that comes from outside the scope is reported like one that is written here.
inotifywait -m --format '%f %e' s/shop s/common >events 2>watching &
soon grep established watching
soon sh -c 'touch o/shop/probe o/common/hosts; grep probe events && grep hosts events'
for name in app.conf fresh; do echo new >o/stage/t; mv o/stage/t o/shop/$name; done
sed -i s/old/new/ o/common/hosts
for name in app.conf fresh hosts; do
    soon grep -Pz "(?s)$name CREATE.*$name MODIFY.*$name CLOSE_WRITE" events
done

# No command vouches for what the host cannot see.
ln -s ../bank o/shop/link
for path in bank/f common/secret shop/link/f; do
    for command in 'wait --gone' 'wait -w 5' 'rm -f'; do
        fails_with 'only other paths' keepfs $command s/$path
        fails_with 'only other paths' keepfs $command "${remote[@]}" /$path
    done
done
fails_with 'only other paths' keepfs locks --json s/bank
fails_with 'only other paths' keepfs locks --json "${remote[@]}" /bank
fails_with 'only parts' keepfs limits s/common
keepfs locks s/common 2>&1 | grep 'may have more locks'
keepfs locks "${remote[@]}" /common 2>&1 | grep 'may have more locks'
rm -r o/common
for path in shop/absent common/hosts; do
    keepfs wait --gone s/$path
    keepfs wait --gone "${remote[@]}" /$path
done
keepfs rm -f s/shop/absent

# The backup commands work for its own node, and say nothing of another.
backup() { keepfs backup --at "$work/s" "$@"; }
soon test -e s/backup/strategy/.observer-s
never sh -c 'echo "full nonsense=1" >o/backup/node/other/strategy' 2>/dev/null
backup schedule "$work/src" | grep -x 'the strategy of s is valid'
soon backup run s
for command in 'check s' 'status s' 'list s' 'ls s' 'verify s' 'drill s' 'prune s --dry-run' 'hold s@latest'; do
    backup $command >said
    never grep other said
done
equal "$(backup restore "s:$work/src/f" -)" old
fails_with 'only parts' backup check
fails_with 'only parts' backup check other
