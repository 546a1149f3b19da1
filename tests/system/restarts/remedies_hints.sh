# The commands that errors, the log and the doctor suggest, with names that need quotes.
. "$here/remedies.sh"
name="it's \$odd"
node=o/backup/node/$name

# The command $3... fails, and works after `apply $1 $2`.
works_after() {
    ! "${@:3}" >check.log 2>&1 || fail "succeeded: ${*:3}"
    apply "$1" "$2"
    "${@:3}" >>remedies.log
}
# Succeeds if the doctor's advice for mount $1 has a command that starts with $2.
advises() {
    { keepfs doctor --json --at "$1" || :; } | jq -r '.findings[].do // empty' >advice
    sed 's/^/`/' advice | grep -F "\`$2" >check.log
}
follow_advice() {
    advises "$@"
    apply "$2"
    never advises "$@"
}

: streams
works_after mkdir '' keepfs backup store "$name" -- echo one
first=$name@$(ls "$node/snapshots" | head -n 1)
keepfs backup store "$name" -- echo two
keepfs backup hold "$first"
works_after 'keepfs backup hold' 's/$/ "$first"/' keepfs backup forget "$first"

never keepfs backup ls "$name:/nothing" 2>check.log
apply 'keepfs backup list'

: a deleted node
mkdir src
echo data >src/file
name+=2 node+=2
mkdir "$node"
echo "full path=$work/src key=host" >"$node/strategy"
soon keepfs backup run "$name"
problem 1 'only its host has the key'
printed 'keepfs backup key' | head -n 1 | sh >recovery-key
is_fine
keepfs backup delete "$name"
works_after 'keepfs backup delete' 's/$/ "$name"/' keepfs backup run "$name"
keepfs backup resume "$name"

: a lost key, without which a prune fails
kill "${pid[o]}"
wait "${pid[o]}"
rm -r o.data/backup/keys
KEEPFS_MAX_INODES=7000 launch o --zookeeper 127.0.0.1:2181
soon is_ready o
never keepfs backup prune "$name"
problem 1 'last prune failed: .*has their key'
works_after 'keepfs backup key unlock' 's/$/ <recovery-key/' keepfs backup verify "$name"
problem 1 'last prune failed: .*has their key'
cure 'keepfs backup prune'
works_after 'keepfs backup key password' '' keepfs backup key password "$name"

: a setting without effect, and a /zk of an earlier release
soon grep 'keepfs limits' o.log
cp o.log check.log
apply 'keepfs limits'
equal "$(jq .inodes o/.keepfs/limits.json)" 7000

soon test -e o/zk/zookeeper/config
setfattr -n user.keepfs.atomic -v 0 o/zk
follow_advice "$work/o" 'keepfs role'

: a mount point that its daemon cannot seal
point=$work/$name
token=$(keepfs token --role observer)
attach() {
    setpriv --bounding-set -linux_immutable \
        keepfs mount "$token" "$point" --name m --state "$point.data" --persistent-mount 2>>m.log &
    soon keepfs status "$point"
}
detach() { keepfs stop "$point"; wait $!; }
mkdir "$point"
touch "$point/stray"
attach
advises "$point" 'chattr +i'
detach
apply chattr

attach
advises "$point" 'chattr -i'
detach
apply chattr
mv "$point/stray" .
chattr +i "$point"
attach
never advises "$point" chattr

chmod 755 "$point.data"
follow_advice "$point" 'chmod 700'

: a dead mount
detach
keepfs mount "$token" "$point" --name m --state "$point.data" 2>>m.log &
soon keepfs status "$point"
kill -9 $!
soon checks_as 2 'has died' "$point"
apply 'keepfs stop'
never findmnt "$point"

: a mount in fstab
mkdir listed
mount -t tmpfs none /etc
mount -t tmpfs none /sbin
ln -s "$work/bin/keepfs" /sbin/mount.keepfs
echo "$work/o.data $work/listed keepfs nofail" >/etc/fstab
works_after 'mount -a' '' keepfs status "$work/listed"
