# A stored cluster key is critical for as long as another user can read it.
. "$here/../backup/scenarios/common.sh"
. "$here/remedies.sh"
umask 022
mkdir etc && cp key etc && seq 9000 >etc/f
is_exposed() { problem 2 "$1: other users can read the cluster key"; }

"$here/../../../examples/backup.sh" "$work/o" "$work/etc"
never as 1000 cat "$nodes/$(hostname)/backup"
mkdir $nodes/open
echo '*' >$nodes/open/readers
tar c etc/f >$nodes/open/backup
is_fine

# A later stream does not hide the one that has the key.
tar c etc >$nodes/open/backup
tar c etc/f >$nodes/open/backup
is_exposed open
rm $nodes/open/readers
is_fine
chown 1000 $nodes/open/backup
is_exposed open
chmod 700 $nodes/open
is_fine

# Nor does an `accept`.
node small 'stream keep="last 9"'
backup store small <etc/f
never backup store small <key
backup accept small
: >$nodes/small/readers
is_fine
echo group:500 >$nodes/small/readers
is_exposed small
