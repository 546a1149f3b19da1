# The bucket has snapshots that the catalog lacks. They stay restorable across prunes.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do end $host; begin $host; done
# Stores a snapshot of node $1, and waits until it has pushed the last one out of the bucket.
replace_last() {
    local node=$1 old=$last
    last=$(store_random $node content)
    soon is_uploaded $node "$last"
    soon eval 'backup prune $node; ! is_in_bucket $node $old'
}

# Stock restic adds a snapshot, which shares its data with one that is then pruned.
node db 'stream keep="last 1"' p
last=$(store_random db first)
soon is_uploaded db "$last"
stock db "$(in_bucket db)" backup --stdin --stdin-filename first --tag own <first
own=$(stock db "$(in_bucket db)" snapshots --tag own --json | jq -r '.[0].short_id')
replace_last db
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

# The cluster is recovered from a replica that has missed the newest snapshot.
node web 'stream keep="last 1"' p
last=$(store_random web content)
soon is_ok web h
soon is_uploaded web "$last"
echo 'stream keep="last 30"' >$nodes/web/strategy
soon grep -q 30 h/backup/node/web/strategy
end h
missed=$(store_random web missed)
soon is_uploaded web "$missed"
for host in o p; do lose $host; unset "pid[$host]"; done
keepfs recover --force --yes-lose-acknowledged-changes h.data
keepfs serve --data h.data --key key --listen 127.0.0.1:${port[h]} --mount "$work/h" --name h \
    >>h.log 2>&1 &
pid[h]=$!
at=h.data nodes=h/backup/node
soon is_ready h
soon grep -q "snapshot ${missed##*-} .* is not in the catalog" h.log

echo h >$nodes/web/host
echo 'stream keep="last 1"' >$nodes/web/strategy
replace_last web
stock web "$(in_bucket web)" dump ${missed##*-} /backup | cmp - missed
stock web "$(in_bucket web)" check --read-data

# It can be adopted, as the log says.
echo 'stream keep="last 30"' >$nodes/web/strategy
cp -ru "$(in_bucket web)" h.data/backup/repository/
backup rebuild-catalog --yes
backup restore "web@$missed" - | cmp - missed
soon eval '[ "$(health web)" != warning ]'

# A snapshot of restic's stays in the bucket, although the replica deletes the copy that it has got.
stock web "$(in_bucket web)" backup --stdin --stdin-filename first --tag own <first
own=$(stock web "$(in_bucket web)" snapshots --tag own --json | jq -r '.[0].short_id')
cp -ru "$(in_bucket web)" h.data/backup/repository/
soon grep -q "removing snapshot $own" h.log
echo 'stream keep="last 1"' >$nodes/web/strategy
replace_last web
replace_last web
stock web "$(in_bucket web)" dump $own /first | cmp - first
