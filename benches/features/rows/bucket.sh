# A single replica that copies its backups to a directory, beside restic and rsync.

make_bucket() {
    mkdir -p bucket/repository
    KEEPFS_BUCKET=$W/bucket serve s 4 s=127.0.0.1:7414
    retry is_ready s
}

# new_node NAME INPUT
new_node() { N=k/s/backup/node node "$1" "auto path=$W/$2" && HTTP=http://127.0.0.1:7484; }

# Backs up a node, and waits until the bucket, in $copy, has the snapshot's manifest.
back_up_and_copy() {
    keepfs backup run "$1" --at "$W/k/s" &&
        copy=bucket/repository/$(basename "$(readlink "data-s/backup/node/$1")") &&
        retry compgen -G "$copy/manifests/*@*"
}

restic_and_rsync() {
    new_restic "$u" && go && restic_in "$u" backup -q "$W/$1" &&
        copy=$out.copy && rsync -a --fsync "restic-$u/" "$copy"
}

# copy_has INPUT: restic restores it from $copy.
copy_has() { restic -r "$copy" --no-lock restore -q latest -t "$out" && is_restored "$1"; }
bucket_has() { RESTIC_PASSWORD=$(keepfs backup key password "$u" --at "$W/k/s") copy_has "$1"; }

make_saved() { need bucket && (new_node saved large && back_up_and_copy saved); }

for input in tiny large; do
    row bucket-$input bucket \
        keepfs "new_node \$u $input && go && back_up_and_copy \$u" "bucket_has $input" \
        restic "restic_and_rsync $input" "copy_has $input"
done
row recover saved \
    keepfs 'keepfs recover --from $W/bucket --key key --rehearse --tree none $out' \
        'serve_restored $out && keepfs backup restore --at $W/k/r saved $out.files &&
            diff -r large $out.files$W/large' \
    rsync 'rsync -a --fsync bucket $out' 'diff -r bucket $out/bucket'
