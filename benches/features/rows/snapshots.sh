# Looking into snapshots, with commands and in the mount, beside restic and borg.

# new_snapshot INPUT: sets $files to that input in a snapshot that nobody has read yet.
new_snapshot() {
    [ -d "$N/read-$1" ] || node "read-$1" "auto path=$W/$1" || return
    keepfs backup run "read-$1" >/dev/null && files=$N/read-$1/snapshots/latest/files$W
}

# restic_mount INPUT: does the same with a new mount, whose process counts as a server.
restic_mount() {
    mkdir "$out"
    restic -r "restic-$1" -q --no-lock mount "$out" >/dev/null &
    pids_of[restic]=$! files=$out/snapshots/latest$W
    retry test -d "$out/snapshots/latest/"
}

has_read() { jq .bytes | is "$(find "$1" -type f -exec cat {} + | wc -c)"; }

# Both are about the two snapshots of `many`.
has_found() { grep -o 'many/.*' | sort -u | is "$(find many -name '*77.conf' | sort)"; }
has_changes() { has "$(find many/flat -name '*7.conf' | wc -l)" '\.conf'; }

row_and_cluster backup-ls many \
    keepfs 'keepfs backup ls $C -r many' 'has_files many' \
    restic 'restic_in many ls -l latest' 'has_files many' \
    borg 'borg_in many list ::last' 'has_files many'
row backup-find many \
    keepfs 'keepfs backup find many "*77.conf"' has_found \
    restic 'restic_in many find "*77.conf"' has_found
row backup-diff many \
    keepfs 'keepfs backup diff many@$OLD many@$NEW' has_changes \
    restic 'restic_in many diff $RESTIC_BOTH' has_changes
row backup-verify-many many \
    keepfs 'keepfs backup verify many --json' 'has_read many' \
    restic 'restic_in many check --read-data' 'has 1 "no errors"'
row backup-verify-large large \
    keepfs 'keepfs backup verify large --json' 'has_read large' \
    restic 'restic_in large check --read-data' 'has 1 "no errors"' \
    borg 'borg_in large extract --dry-run --list ::last 2>&1' 'has 1 large/file'
row backup-status large \
    keepfs 'keepfs backup status large' 'has 1 "^large .* ok"' \
    restic 'restic_in large snapshots --latest 1' 'has 1 $W/large'

row snapshot-cat many \
    keepfs 'new_snapshot many && go && cat $files/$ONE' 'cmp - $ONE' \
    restic 'restic_mount many && go && cat $files/$ONE' 'umount $out && cmp - $ONE'
row snapshot-ls many \
    keepfs 'new_snapshot many && go && ls -lR $files/many' 'has_files many' \
    restic 'restic_in many ls -l latest' 'has_files many'
row snapshot-grep many \
    keepfs 'new_snapshot many && go && grep -rl needle $files/many' 'has_files many' \
    borg 'borg_extract many last && grep -rl needle $out' 'has_files many'
row snapshot-cp large \
    keepfs 'new_snapshot large && go && cp $files/large/file $out' 'cmp $out large/file' \
    restic 'restic_in large dump latest $W/large/file >$out' 'cmp $out large/file'
