# Upgrades an observer that holds a lock, while the replica of $a runs 0.1.9 below level 6.
# $OLD and $NEW are the two programs.

token=$($OLD token --role observer --at $a)
field() { jq -r ".$1" o/.keepfs/status.json; }
start() {
    $1 mount --state o.state --name o --persistent-mount $token o >>o.log 2>&1 &
    daemon=$!
    until [ "$(field pid)" = $daemon ] && [ "$(field session)" != null ]; do sleep 0.1; done
}

mkdir o
start $OLD
session=$(field session)
flock o/held sh -c 'touch holds; exec sleep 600' >/dev/null 2>&1 &
holder=$!
until [ -e holds ]; do sleep 0.1; done

kill $daemon
wait $daemon
start $NEW
test "$(field session)" = "$session"
test "$(field level)" = 5
field reason | grep 'upgrade one replica'
if flock -n $a/held true; then exit 1; fi

# It cannot write there, so it must not remove what it would replace.
echo old >$a/target
echo new >source
if install source o/target || rm o/target; then exit 1; fi
grep -x old $a/target

pkill -P $holder
flock $a/held true
$NEW stop o
