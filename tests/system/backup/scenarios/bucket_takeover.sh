# `h`, which is the first to fill the bucket, misses prunes and then takes the bucket back.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do end $host; begin $host; done
store() { head -c "$2" /dev/urandom | backup store "$1" --json | jq -r .snapshot; }
# Succeeds if replica $1 has copied the snapshot $3 of node $2.
has_copied() { [ "$(jq -r ".$2.bucket.snapshot" "p/backup/.copies.$1")" = "$3" ]; }
has_packs() { [ "$(find "$1/data/" -type f | wc -l)" = "$2" ]; }

# It does not bring back what was deleted, although it still has that.
node db 'stream keep="last 1"' p
soon has_copied h db "$(store db 100k)"
end h
newest=$(store db 100k)
soon has_copied o db "$newest"
soon eval 'backup prune db; has_packs "$(in_bucket db)" 2'
pruned=$(files "$(in_bucket db)")

KEEPFS_GRACE=1h begin h
soon has_copied h db "$newest"
has_packs h.data/backup/node/db 4
equal "$(files "$(in_bucket db)")" "$pruned"
never grep 'disappeared' h.log

# It deletes the indexes that it has never had, and their packs no earlier.
end h
for host in o p; do end $host; KEEPFS_GRACE=1h begin $host; done
node small 'stream keep="last 30"' p
for _ in {1..9}; do newest=$(store small 1k); done
soon has_copied o small "$newest"
backup prune small >/dev/null

begin h
age_packs() { find h.data/backup/node/small/data/ -type f -mtime 0 -exec touch -d '2 days ago' {} +; }
soon has_copied h small "$newest"
soon eval 'age_packs; has_packs "$(in_bucket small)" 2'
stock small "$(in_bucket small)" check --read-data
equal "$(ls "$(in_bucket small)/snapshots" | wc -l)" 9
