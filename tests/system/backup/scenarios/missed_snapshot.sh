# The uploading replica has never had a pruned snapshot. It deletes it from the bucket only if its
# manifest there is marked for deletion.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do end $host; begin $host; done
node db 'stream keep="last 30"' p
store_random db content
end h
missed=$(store_random db content)
soon is_uploaded db "$missed"
soon is_uploaded db "$(store_random db content)"
cp -a "$(in_bucket db)" unpruned
backup forget "db@$missed"
soon eval 'backup prune db; ! is_in_bucket db $missed'

begin h
soon grep -q '"bucket":{[^}]*"snapshot":"' p/backup/.copies.h
soon eval '! grep -q \"bucket\" p/backup/.copies.{o,p}'
for part in data index snapshots manifests; do cp -rn unpruned/$part "$(in_bucket db)"; done
soon prints "snapshot ${missed##*-} is not in the catalog" backup status --verbose db
stock db "$(in_bucket db)" check --read-data

jq '.going = {at: .finished, by: "o"}' unpruned/manifests/"$missed"@* >marked
mv marked "$(in_bucket db)/manifests/$missed@999999"
soon eval 'backup prune db; [ "$(files "$(in_bucket db)")" = "$(files h.data/backup/node/db)" ]'
never is_in_bucket db "$missed"
soon eval '[ "$(health db)" = ok ]'
