# A command with --cluster fetches neither the data nor the names that lie beside its paths. A
# replica of $release sends more, and each command has the same effect with it.
soon sh -c 'jq -e ".level >= 6" o/.keepfs/status.json'
mkdir -p src/{data/sub,wide}
head -c 500000 /dev/urandom | tee src/data/{large,doomed,sub/large} >src/wide/large
touch src/wide/"$(printf %0200d 0)"{1..800}
echo 1 >src/wide/f
keepfs publish src o/top >/dev/null
# What `h` is sent of that must not count for the first command.
soon holds h/top/wide/f 1

all=(--cluster "$(keepfs token --role mount --at o.data)" --state all --name all)
scoped=(--cluster "$(keepfs token --at o.data --write /top)" --state scoped --name scoped)
squashed=(--cluster "$(keepfs token --at o.data --root-squash)" --state squashed --name squashed)
reader=(--cluster "$(keepfs token --at o.data --read /top/data)" --state reader --name reader)
sent() { awk '$1 == "lo:" { print $2 }' /proc/net/dev; }
# Exits unless few bytes were sent since the count $2.
took_little() {
    local bytes=$(($(sent) - $2))
    [ -n "$release" ] || ((bytes < 150000)) || { echo "$1 took $bytes bytes" >&2; exit 99; }
}
# Runs command $2, without a terminal, on the host whose options are in array $1.
on() {
    local -n options=$1
    local before=$(sent) code=0
    env -u SUDO_UID setsid -w keepfs $2 "${options[@]}" "${@:3}" || code=$?
    took_little "${*:2}" "$before"
    return $code
}
refuses() {
    local code=0
    (on "${@:2}") >error 2>&1 || code=$?
    ((code != 0 && code != 99)) && grep -q "$1" error || fail "${*:2}: $(<error)"
}

for host in all scoped; do
    on $host put /top/wide/new <<<$host; holds h/top/wide/new $host
    on $host lock /top/wide/lock true
    on $host mkdir -p /top/wide/$host/deep
    on $host mv /top/wide/new /top/wide/$host; holds h/top/wide/$host/new $host
    on $host rm -r /top/wide/$host; never test -e h/top/wide/$host
done
on all put /top/data/large <<<small
on all create /top/wide/created text
on all mv /top/wide /top/moved
on all mv /top/moved /top/wide
on all wait /top/wide
on all wait /top/data --entries 3
on all publish src/data/sub /top/wide/published --exclude large
on all elect /top/wide/office true
on all once /top/wide/job --per day true
refuses 'Not a directory' all put /top/wide/f/below </dev/null

# A listing is that of a mount.
columns() { jq -c '.[] | [.name, .directory, .mode, .uid, .size, .changed]'; }
for path in /top /top/data; do
    on all ls --json $path >got
    equal "$(columns <got)" "$(keepfs ls --json o$path | columns)"
done
on all ls / >got; equal "$(xargs <got)" 'backup lock top'
on reader ls /top >got; holds got data
on reader ls /top/data >got; equal "$(xargs <got)" 'doomed large sub'
on all rm -r /top/data/sub

# So is what a watcher sees.
before=$(sent)
keepfs watch "${all[@]}" --initial /top/data >events & watcher=$!
keepfs wait "${all[@]}" /top/data/late --timeout 60 & waiter=$!
soon grep doomed events; took_little watch "$before"
echo 1 >o/top/data/late; wait $waiter; soon grep late events
rm o/top/data/late; soon grep 'removed.*late' events; kill $watcher

# The list of watchers needs neither the data that they watch nor what others watch.
if [ -z "$release" ]; then
    ln -s data o/top/live
    keepfs watch --recursive o/top/live -- true & near=$!
    keepfs watch o/top/wide -- true & far=$!
    keepfs watchers --wait --hosts 1 o/top/data >got
    keepfs watchers --wait --hosts 1 o/top/wide >got
    on all watchers --wait --json /top/data/large >got
    equal "$(jq -r '.[] | .path + " " + .version' got)" '/top/live current'
    kill $near $far
fi

# Links are followed, also to a directory with a role.
mkdir o/top/{ephemeral,numbered,queue}
keepfs role o/top/ephemeral ephemeral; keepfs role o/top/numbered sequential
keepfs role o/top/queue lock; setfattr -n user.keepfs.slots -v 2 o/top/queue
touch o/top/queue/{z,a}
ln -s ../top/wide o/top/current; ln -s ../ephemeral/f o/top/wide/link; ln -s loop o/top/loop
on all put /top/current/f <<<2; holds h/top/wide/f 2
on all cat /top/current/f >got; holds got 2
refuses 'not permitted' all put /top/current/link <<<2
refuses 'needs a mount' all put /top/ephemeral/f <<<2
fails_with 'Too many levels' keepfs cat "${all[@]}" /top/loop
on all create /top/numbered/job- work >got; holds "h$(<got)" work
on all ls /top/queue >got; equal "$(xargs <got)" 'z a'

# Modes, fences and quotas above the path hold.
refuses denied squashed put /top/wide/other <<<1
chmod 777 o/top/wide
on squashed put /top/wide/other <<<1; equal "$(stat -c %u o/top/wide/other)" 65534
setfattr -n user.keepfs.fence -v /top/wide/lock o/top/data
refuses fence all put /top/data/new <<<1
setfattr -x user.keepfs.fence o/top/data
keepfs limits o/top/numbered --size 1kB >/dev/null
refuses quota all create /top/numbered/job- "$(seq 999)"

# More paths than a replica takes cost a listing of their directory.
ln -s ../wide o/top/data/1
on all mkdir -p /top/data/{1..40}
on all rm /top/data/{1..40}; equal "$(ls h/top/data | xargs)" 'doomed large'

# An undo gets back what has left the path, and is refused whole.
echo 3 >o/top/wide/f
on all undo --dry-run /top/wide/f >got; holds h/top/wide/f 3
on all undo /top/wide >got; holds h/top/wide/f 2
mv o/top/wide/f o/top/data/f
on scoped undo /top/data/f >got; holds h/top/wide/f 2; never test -e h/top/data/f
echo 1 >o/outside
refuses 'nothing was changed' scoped undo /outside
refuses 'nothing was changed' squashed undo /outside
chmod 600 o/outside; chmod 644 o/outside
on all undo /outside >got; equal "$(stat -c %a h/outside)" 600
chmod 644 o/outside; before=$(jq .applied o/.keepfs/status.json); chmod 600 o/outside
refuses allow-new-readers all undo /outside --to "$before"
on all undo /outside --to "$before" --allow-new-readers >got; equal "$(stat -c %a h/outside)" 644

keepfs rm -r h/top/data; never test -e o/top/data
