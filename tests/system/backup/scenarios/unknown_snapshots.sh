# The bucket has a snapshot that the catalog has lost. It stays restorable across prunes.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do end $host; begin $host; done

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

# The remedy that the status gives ends the warning.
soon prints "its snapshot ${missed##*-} is not in the catalog" backup status --verbose web
restic -q --no-cache -p web.password -r "$(in_bucket web)" forget ${missed##*-}
soon eval '[ "$(health web)" = ok ]'
stock web "$(in_bucket web)" check --read-data
