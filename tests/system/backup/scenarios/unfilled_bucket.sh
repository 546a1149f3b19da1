# Only `h` has the bucket, and it holds no node. That fails a node until `h` gets a copy of it.
. "$here/../backup/scenarios/copies.sh"
bucket=$KEEPFS_BUCKET
end h
begin h

node db 'stream copies=1' p
snapshot=$(store_random db content)
has_failed() { catch_up_all; [ "$(health db)" = failed ]; }
soon has_failed
equal "$(state db $bucket)" failing
fails_with 'no replica that has this bucket holds the node' backup status db

echo 'stream copies=3' >$nodes/db/strategy
soon eval 'catch_up_all; is_ok db $bucket'
is_uploaded db "$snapshot"
soon eval '[ "$(health db)" = ok ]'
