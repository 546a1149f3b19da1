# An undo reverts all of a command, whatever happens to /proc or the daemon in the middle of it.
. "$here/../backup/scenarios/common.sh"
mkdir h/conf
for name in 1 2 3 4; do echo good >h/conf/$name; done
mkfifo input
evict() { sleep 0.2; mount -o remount /proc; }

for event in evict restart; do
    xargs -n 1 rm <input & command=$!
    exec 7>input
    printf 'h/conf/%s\n' 1 2 >&7
    soon not test -e h/conf/2
    $event 7>&-
    printf 'h/conf/%s\n' 3 4 >&7
    exec 7>&-
    wait $command
    keepfs undo o/conf
    equal "$(ls o/conf | xargs)" '1 2 3 4'
done

cat input >>h/conf/1 & command=$!
exec 7>input
echo bad >&7
soon grep bad o/conf/1
restart 7>&-
echo worse >&7
exec 7>&-
wait $command
keepfs undo o/conf
holds o/conf/1 good
