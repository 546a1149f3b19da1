# Every copy loses a pack of an old snapshot. Only `p` has the key, and `h` fills the bucket.
. "$here/../backup/scenarios/copies.sh"
export KEEPFS_GRACE=1h
for host in h o p; do end $host; begin $host; done
store() {
    head -c "$1" /dev/urandom >source/file
    backup run vault >/dev/null
    backup list vault --json | jq -r 'last.snapshot'
}
has_snapshot() { compgen -G "$1/snapshots/${2##*-}*" >/dev/null; }
is_bad() { prints '"bad"' backup list vault --json; }
vouches() { [ "$(jq -r .vault.snapshot "p/backup/.copies.$1")" != null ]; }

mkdir source
node vault "full path=$work/source key=host keep='last 30'" p
old=$(store 2M)
for copy in h o $KEEPFS_BUCKET; do soon is_ok vault $copy; done
# The loss comes after the first check of the snapshot.
backup verify vault@$old
pack=$(find p.data/backup/node/vault/data/ -type f -size +1000k -printf %f)
end h
find ?.data nas -name "$pack" -delete
begin h

# A fresh backup reaches the bucket. No replica vouches while the old one counts as sound.
new=$(store 1M)
soon has_snapshot "$(in_bucket vault)" "$new"
stock vault "$(in_bucket vault)" dump ${new##*-} $work/source/file | cmp - source/file
for host in h o; do soon eval '! vouches $host || is_bad'; done

# What is left of a bad snapshot is copied to a replica and a bucket that lack it.
soon eval 'backup verify vault@$old; is_bad'
end h
rm {h.data/backup/node/vault,"$(in_bucket vault)"}/snapshots/${old##*-}*
begin h
soon has_snapshot h.data/backup/node/vault "$old"
soon has_snapshot "$(in_bucket vault)" "$old"
stock vault "$(in_bucket vault)" ls ${old##*-} | grep -x $work/source/file
