# `h` has this build, and `o` has release 0.1.9. Each program works with the daemon of the other.
. "$here/../backup/scenarios/common.sh"
restart
cp /etc/passwd passwd
echo 'moved:x:4321:4321::/:/bin/false' >>passwd
mount --bind passwd /etc/passwd

mkdir src
truncate -s 1G src/sparse
echo end >>src/sparse
head -c 1M /dev/zero >src/dense
chown moved src/sparse
for host in h o; do
    node "of-$host" "full path=$work/src" $host
    soon backup run "of-$host"
done
# The file is changed in place, because it is mounted.
sed 's/4321/4322/g' passwd >passwd.new
cat passwd.new >passwd

pairs=("keepfs h" "keepfs o" "$release h")
# Runs the backup command of the program and the daemon in $pair.
mixed() { "${pair% *}" backup --at "${pair##* }.data" "$@"; }

: holes and the names of owners arrive, and no name is taken for an attribute
for pair in "${pairs[@]}"; do
    for name in of-h of-o; do
        mixed restore "$name:$work/src" back --owners-by-name
        equal "$(stat -c '%u %s' back/sparse) $(tail -c 4 back/sparse)" '4322 1073741828 end'
        (($(stat -c %b back/sparse) < 100))
        equal "$(getfattr -d -m - back/sparse)" ''
        cmp {src,back}/dense
        rm -r back
    done
done

: only this build on both sides has an exit code for an absent path
codes=
for pair in "${pairs[@]}"; do
    fails_with 'no complete snapshot of of-h has' mixed restore "of-h:$work/src/none" back
    mixed restore "of-h:$work/src/none" back 2>/dev/null || codes+=" $?"
done
equal "$codes" ' 66 1 1'

: the reports are the same
# A late copy can still change a row, and the tree's own node can appear at any time.
lists_alike() { [ "$(mixed list $1 --json)" = "$("$release" backup --at o.data list $1 --json)" ]; }
for pair in "${pairs[@]}"; do
    for host in h o; do
        soon lists_alike of-$host
        equal "$(mixed status of-$host --json | jq -c 'map([.host, .host_is_here])')" \
            "[[\"$host\",true]]"
    done
done

: each daemon accepts the signature of a manifest that the other has changed
for name in of-h of-o; do
    at=h.data backup hold $name@latest
    at=o.data backup verify $name
    at=h.data backup verify $name
    at=o.data backup hold $name@latest --release
    jq -e '.attributed and .verified and (.held | not)' $nodes/$name/snapshots/latest/manifest
done
