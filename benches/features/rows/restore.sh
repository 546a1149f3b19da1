# Restores, beside restic and borg. Each ends with one sync of the disk.

restore() { keepfs backup restore "$@" "$out" && sync -f .; }
restic_restore() { restic_in "$1" restore -q latest -t "$out" && sync -f .; }
borg_restore() { borg_extract "$1" last "${@:2}" && sync -f .; }

# A node of which only the replica of $M has a copy.
make_single() { need many && node single "auto path=$W/many copies=1" && keepfs backup run single; }

# Gives $out the files of many/flat, each cut short.
damage_flat() {
    mkdir -p "$out$W/many" && cp -r many/flat "$out$W/many" &&
        find "$out" -type f -exec truncate -s 10 {} + && sync -f .
}

for input in many large; do
    row_and_cluster restore-$input $input \
        keepfs "restore \$C $input" "is_restored $input" \
        restic "restic_restore $input" "is_restored $input" \
        borg "borg_restore $input" "is_restored $input"
done
row restore-elsewhere single \
    keepfs 'restore --at $O single' 'is_restored many' \
    restic 'restic_restore many' 'is_restored many'
row restore-in-place many \
    keepfs 'damage_flat && go &&
        keepfs backup restore many:$W/many/flat $out$W/many/flat --in-place && sync -f .' \
        'is_restored many/flat' \
    borg 'damage_flat && go && borg_restore many ${W#/}/many/flat' 'is_restored many/flat'
row restore-one many \
    keepfs 'keepfs backup restore many:$W/$ONE -' 'cmp - $ONE' \
    restic 'restic_in many dump latest $W/$ONE' 'cmp - $ONE'
row rest-restore-large large \
    keepfs 'restic_via_keepfs large restore -q latest -t $out && sync -f .' 'is_restored large' \
    restic 'restic_restore large' 'is_restored large'
