# The ways to make a backup, beside restic and borg. Each check restores it.

# Gives `tiny` a change that the backup must pick up.
stamp() { echo "$u" >tiny/stamp; }

# Each takes a node and an input, which its newest snapshot must have.
keepfs_has() { keepfs backup restore "$1:$W/$2" "$out" && diff -r "$2" "$out"; }
restic_has() { restic_in "$1" restore -q latest -t "$out" && is_restored "$2"; }
borg_has() { borg_extract "$1" "$u" && is_restored "$2"; }

# Each prints the stream of the newest snapshot.
keepfs_stream() { keepfs backup restore "$1" -; }
borg_stream() { borg_in "$1" extract --stdout "::$u"; }

# A node with a `backup` directory. The peers back up a local copy, which is in $copy.
new_directory() { mkdir -p "$N/$u/backup"; }
directory_has() { diff -r "$1" "$N/$u/snapshots/latest/files/$1"; }
copy_of() { mkdir "$out.copy" && copy=out/$u.copy && "$@" "$copy"; }

hooks() { echo "before=\"touch $out.before\" after=\"touch $out.after\""; }
have_hooks_run() { [[ -e $out.before && -e $out.after ]]; }

row backup-tiny tiny \
    keepfs 'stamp && keepfs backup run tiny' 'keepfs_has tiny tiny' \
    restic 'stamp && restic_in tiny backup -q $W/tiny' 'restic_has tiny tiny' \
    borg 'stamp && borg_create tiny ::$u $W/tiny' 'borg_has tiny tiny'
row backup-many '' \
    keepfs 'node $u "auto path=$W/many" && go && keepfs backup run $u' 'keepfs_has $u many' \
    restic 'new_restic $u && go && restic_in $u backup -q $W/many' 'restic_has $u many' \
    borg 'new_borg $u && go && borg_create $u ::$u $W/many' 'borg_has $u many'
row backup-hooks tiny \
    keepfs 'node $u "auto command=\"echo $u\" $(hooks)" && go && keepfs backup run $u' \
        'have_hooks_run && keepfs_stream $u | is $u' \
    borg 'touch $out.before && borg_create tiny --content-from-command ::$u echo $u &&
        touch $out.after' 'have_hooks_run && borg_stream tiny | is $u'
row backup-store-tiny tiny \
    keepfs 'mkdir -p $N/store && go && keepfs backup store store <<<$u' \
        'keepfs_stream store | is $u' \
    restic 'restic_in tiny backup -q --stdin <<<$u' 'restic_in tiny dump latest stdin | is $u' \
    borg 'borg_create tiny ::$u - <<<$u' 'borg_stream tiny | is $u'
row backup-store-large '' \
    keepfs 'mkdir $N/$u && go && keepfs backup store $u -- cat large/file' \
        'keepfs_stream $u | cmp - large/file' \
    borg 'new_borg $u && go && cat large/file | borg_create $u ::$u -' \
        'borg_stream $u | cmp - large/file'
row backup-pipe-tiny tiny \
    keepfs 'mkdir -p $N/pipe && go && echo $u | sort >$N/pipe/backup' 'keepfs_stream pipe | is $u' \
    borg 'echo $u | sort | borg_create tiny ::$u -' 'borg_stream tiny | is $u'
row backup-copy-tiny tiny \
    keepfs 'new_directory && go && rsync -a tiny $N/$u/backup &&
        retry test -e $N/$u/snapshots/latest' 'directory_has tiny' \
    restic 'copy_of rsync -a tiny && restic_in tiny backup -q $W/$copy' 'restic_has tiny $copy'
row backup-script-tiny tiny \
    keepfs 'new_directory && go && keepfs backup store $u -- rsync -a tiny $N/$u/backup' \
        'directory_has tiny' \
    borg 'copy_of rsync -a tiny && borg_create tiny ::$u $W/$copy' 'borg_has tiny $copy'
row backup-script-large '' \
    keepfs 'new_directory && go && keepfs backup store $u -- cp -r large $N/$u/backup' \
        'directory_has large' \
    restic 'new_restic $u && go && copy_of cp -r large && restic_in $u backup -q $W/$copy' \
        'restic_has $u $copy'

# Stock restic, through the REST server of keepfs and on the local disk.
for input in tiny large; do
    row rest-backup-$input '' \
        keepfs "mkdir \$N/\$u && restic_via_keepfs \$u snapshots && go &&
            restic_via_keepfs \$u backup -q \$W/$input" "keepfs_has \$u $input" \
        restic "new_restic \$u && go && restic_in \$u backup -q \$W/$input" "restic_has \$u $input"
done
