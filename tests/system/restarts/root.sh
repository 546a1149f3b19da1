# Without a daemon the root keeps its attributes and its space. Paths through it wait.
facts() {
    timeout 5 stat -c '%i %f %u %g %h %s %b %o %x %y %z' "$1"
    timeout 5 stat -fc '%b %c %S %s %l' "$1"
}
# Fails unless the command is still waiting after a second, and can then be killed.
waits() { timeout 1 "$@" && fail "succeeded: $*" || equal "$* $?" "$* 124"; }
echo old >h/conf
mkdir h/directory
restart

mode=750
for leave in stop crash; do
    head -c 900000 /dev/urandom >o/$leave
    chown "$mode:7" o && chmod $((++mode)) o && touch -d '1969-07-20 20:17:40.5' o
    expected=$(facts h) free=$(stat -fc %f h)

    $leave
    equal "$(facts h)" "$expected"
    # The daemons may store a few records meanwhile.
    (( (free - $(timeout 5 stat -fc %f h)) ** 2 < 50 ** 2 ))
    timeout 5 df h | grep -q /h$
    timeout 5 mountpoint -q h
    timeout 5 install -d -m $mode h
    start
done

# Nothing that the kernel has cached is used, and no caller holds up another.
ls h >/dev/null && cat h/conf >/dev/null && never test -e h/new
stop
echo new | tee o/conf o/new >/dev/null
touch h/late 2>late.log & late=$!
waits ls h
waits sh -c 'cd h'
waits python3 -Sc 'import os; os.scandir("h")'
waits cat h/conf
waits test -e h/new
waits test -e h/.keepfs/status

never wait $late
grep -q 'not connected' late.log
fails_with 'not connected' stat h
fails_with 'not connected' stat -f h
start

# An ordinary user's keeper answers only the service manager.
mknod -m 666 /run/fuse c 10 229 && mount --bind /run/fuse /dev/fuse
install -d -o nobody home
chmod 777 o
user_token=$(keepfs token --role observer --at o.data)
(cd home; setpriv --reuid nobody --regid nogroup --clear-groups env HOME="$PWD" \
    python3 - "$user_token" <"$here/manager.py" 2>>"$work/manager.log")

# The keeper's answers do not make a mount look alive to a daemon with a new data directory.
solo() { keepfs serve --data solo.data --key key --listen 127.0.0.1:7009 --name solo \
    --bootstrap solo=127.0.0.1:7009 --mount "$work/solo" --persistent-mount 2>>solo.log & }
for round in old new; do
    solo
    pid[solo]=$!
    soon is_ready solo
    kill "${pid[solo]}"
    wait "${pid[solo]}"
    mv solo.data solo.$round
done
