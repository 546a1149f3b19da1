# Damage in the records beside the data never reaches the bucket, and the local files are repaired.
grace=1h
. "$here/../backup/scenarios/bucket_steps.sh"

bucket=nas/keepfs/repository/$(cat nas/keepfs/node/web)
records() { (cd "$1" && find config keys manifests -type f | sort | xargs sha256sum); }
has_good_records() { [ "$(records "$1")" = "$good" ]; }
damage() {
    for file in "$1"/{config,keys/*,manifests/*}; do
        printf damage | dd of="$file" bs=1 seek=20 conv=notrunc status=none
    done
}
catch_up
soon is_copied
good=$(records $copy)

# The local files cannot be repaired for now. Without its notes, the replica scrubs the bucket.
kill "${pid[o]}"
wait "${pid[o]}"
places=($copy/config $copy/keys $copy/manifests)
mkdir bad
cp -a "${places[@]}" bad
damage bad
for it in "${places[@]}"; do mount --bind -o ro "bad/${it##*/}" "$it"; done
rm $bucket/manifests/sealed-*
rm $copy/bucket
KEEPFS_TREE_BACKUP=0s KEEPFS_BUCKET=$work/nas/keepfs launch o
soon eval 'catch_up; test -e $copy/bucket'
has_good_records $bucket || fail "the bucket has $(records $bucket)"
has_backup

umount "${places[@]}"
damage $copy
soon eval 'catch_up; has_good_records $copy'
