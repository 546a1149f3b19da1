# Every copy loses a pack of an old snapshot. Only `p` has the key, and `h` fills the bucket.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do end $host; begin $host; done
store() { head -c "$1" /dev/urandom | backup store vault --json | jq -r .snapshot; }
has_snapshot() { compgen -G "$1/snapshots/${2##*-}*" >/dev/null; }
is_bad() { prints '"bad"' backup list vault --json; }
vouches() { [ "$(jq -r .vault.snapshot "p/backup/.copies.$1")" != null ]; }

node vault 'stream key=host keep="last 30"' p
old=$(store 2M)
for copy in h o $KEEPFS_BUCKET; do soon is_ok vault $copy; done
# Otherwise the first restore test would find the loss at once.
backup verify vault@$old
pack=$(find p.data/backup/node/vault/data/ -type f -size +1000k -printf %f)
end h
find ?.data nas -name "$pack" -delete
begin h

# A fresh backup reaches the bucket. No copy is `ok` as long as the old one counts as sound.
new=$(store 1M)
soon has_snapshot "$(in_bucket vault)" "$new"
stock vault "$(in_bucket vault)" dump ${new##*-} /backup >/dev/null
for host in h o; do soon eval '! vouches $host && ! is_ok vault $host || is_bad'; done

# What is left of a bad snapshot is copied to a replica and a bucket that lack it.
soon eval 'backup verify vault@$old; is_bad'
end h
rm {h.data/backup/node/vault,"$(in_bucket vault)"}/snapshots/${old##*-}*
begin h
soon has_snapshot h.data/backup/node/vault "$old"
soon has_snapshot "$(in_bucket vault)" "$old"
stock vault "$(in_bucket vault)" ls ${old##*-} | grep -x /backup
