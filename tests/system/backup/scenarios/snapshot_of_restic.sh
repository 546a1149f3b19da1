# A snapshot that stock restic has written to the bucket stays restorable across prunes.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do end $host; begin $host; done

# Stock restic adds a snapshot, which shares its data with one that is then pruned.
node db 'stream keep="last 1"' p
last=$(store_random db first)
soon is_uploaded db "$last"
stock db "$(in_bucket db)" backup --stdin --stdin-filename first --tag own <first
own=$(stock db "$(in_bucket db)" snapshots --tag own --json | jq -r '.[0].short_id')

# The replica gets a copy of it, as in a recovery from the bucket, and keeps that too.
cp -rn "$(in_bucket db)" h.data/backup/repository/
soon prints "h has the snapshot $own, which is not in the catalog" backup status --verbose db
replace_last db
stock db h.data/backup/node/db dump $own /first | cmp - first
rm h.data/backup/node/db/snapshots/$own*
replace_last db
stock db "$(in_bucket db)" dump $own /first | cmp - first
stock db "$(in_bucket db)" check --read-data
soon prints "is not pruned: its snapshot $own is not in the catalog" backup status --verbose db
equal "$(health db)" warning

# Without it, the bucket is pruned again.
rm "$(in_bucket db)/snapshots/$own"*
soon eval 'backup prune db; [ "$(files "$(in_bucket db)")" = "$(files h.data/backup/node/db)" ]'
stock db "$(in_bucket db)" check --read-data
soon eval '[ "$(health db)" = ok ]'
