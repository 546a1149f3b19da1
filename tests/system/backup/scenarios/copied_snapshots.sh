# Snapshots that the catalog lacks: those from an old disk stay, and pruned ones go.
. "$here/../backup/scenarios/copies.sh"
unset KEEPFS_BUCKET
for host in h o p; do end $host; begin $host; done
has() { compgen -G "$1.data/backup/node/db/snapshots/${2##*-}*" >/dev/null; }
# Prunes until replica $1 has deleted the snapshot $2.
prune_away() { soon eval "backup prune db; catch_up $1; ! has $1 $2"; }

# A replica is away from before a snapshot's mark until the others have deleted it.
node db 'stream keep="last 1"' o
pruned=$(store_random db content)
end h
kept=$(store_random db content)
for host in o p; do prune_away $host "$pruned"; done
has h "$pruned"
begin h
prune_away h "$pruned"
soon is_ok db h
soon eval '[ "$(health db)" = ok ]'

# The cluster is recovered from a replica that has missed the newest snapshot.
end h
copied=$(store_random db newest)
for host in o p; do lose $host; unset "pid[$host]"; done
keepfs recover --force --yes-lose-acknowledged-changes h.data
keepfs serve --data h.data --key key --listen 127.0.0.1:${port[h]} --mount "$work/h" --name h \
    >>h.log 2>&1 &
pid[h]=$!
at=h.data nodes=h/backup/node
soon is_ready h
echo h >$nodes/db/host

# The operator adds the files of an old disk. They outlast the prune of another snapshot.
for part in data index snapshots manifests; do
    cp -rn o.data/backup/node/db/$part h.data/backup/node/db/
done
store_random db content >/dev/null
prune_away h "$kept"
soon eval 'backup prune db; catch_up h; (($(files h.data/backup/node/db | grep -c ^index) == 2))'
soon prints "h has the snapshot ${copied##*-}, which is not in" backup status --verbose db
equal "$(health db)" warning

# The remedy that the status gives ends the warning.
echo 'stream keep="last 9"' >$nodes/db/strategy
backup rebuild-catalog --yes
backup restore "db@$copied" - | cmp - newest
soon eval '[ "$(health db)" = ok ]'
