# The bucket has snapshots that the catalog lacks. They stay restorable across prunes.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do end $host; begin $host; done
store() { head -c 100k /dev/urandom | tee "$2" | backup store "$1" --json | jq -r .snapshot; }
has_copied() { compgen -G "$(in_bucket $1)/manifests/$2@*" >/dev/null; }
has_snapshot() { compgen -G "$(in_bucket $1)/snapshots/${2##*-}*" >/dev/null; }
# Stores a snapshot of node $1, and waits until it has pushed the last one out of the bucket.
replace_last() {
    local node=$1 old=$last
    last=$(store $node content)
    soon has_copied $node "$last"
    soon eval 'backup prune $node; ! has_snapshot $node $old'
}

# Stock restic adds a snapshot, which shares its data with one that is then pruned.
node db 'stream keep="last 1"' p
last=$(store db first)
soon has_copied db "$last"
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

# A replica that has never had a pruned snapshot deletes it, if its manifest there is marked.
node logs 'stream keep="last 30"' p
soon has_copied logs "$(store logs content)"
end h
unseen=$(store logs content)
soon has_copied logs "$(store logs content)"
backup forget "logs@$unseen"
soon eval 'grep -q going "$(in_bucket logs)/manifests/$unseen"@*'
soon eval 'rm -rf unpruned; cp -a "$(in_bucket logs)" unpruned'
soon eval 'backup prune logs; ! has_snapshot logs $unseen'
begin h
soon grep -q '"logs":{[^}]*"bucket":{[^}]*"snapshot":"' p/backup/.copies.h
soon eval '! grep -q "\"bucket\"" p/backup/.copies.{o,p}'
cp -rn unpruned/{data,index,snapshots} "$(in_bucket logs)"
soon prints "snapshot ${unseen##*-} is not in the catalog" backup status --verbose logs
cp -rn unpruned/manifests "$(in_bucket logs)"
soon eval 'backup prune logs; ! has_snapshot logs $unseen'
soon eval '[ "$(health logs)" = ok ]'

# The cluster is recovered from a replica that has missed the newest snapshot.
node web 'stream keep="last 1"' p
last=$(store web content)
soon is_ok web h
soon has_copied web "$last"
echo 'stream keep="last 30"' >$nodes/web/strategy
soon grep -q 30 h/backup/node/web/strategy
end h
missed=$(store web missed)
soon has_copied web "$missed"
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
