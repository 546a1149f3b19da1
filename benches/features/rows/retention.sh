# A node with many snapshots, beside restic on a copy of its repository.

readonly SNAPSHOTS=$(scaled 40)

# series NAME: makes that node and its copy, unless the other side has. Each snapshot has `conf`,
# and 16 KiB that no other has.
series() {
    local n
    [ ! -d "$N/$1" ] || return 0
    cp -rT conf series && node "$1" "auto path=$W/series" || return
    for ((n = 0; n < SNAPSHOTS; n++)); do
        dd if=large/file of=series/unique bs=16K skip=$n count=1 status=none &&
            keepfs backup run "$1" >/dev/null || return
    done

    keepfs backup key password "$1" >"$1.password" && cp -rL "$(repository "$1")" "restic-$1"
}
make_series() { series series; }
repository() { echo "data-${M##*/}/backup/node/$1/"; }
restic_series() { RESTIC_PASSWORD=$(<"$1.password") restic_in "$@"; }

keep_two() { series "$turn" && echo "auto path=$W/series keep='last 2'" >"$N/$turn/strategy"; }
restic_keep_two() { restic_series "$turn" forget -q --group-by paths --keep-last 2 "$@"; }
restic_has_two() { restic_series "$turn" snapshots --json | holds 'length == 2'; }

# A repository's data must fall by at least half of what only the deleted snapshots had.
note_size() { data=$1/data && size=$(data_size); }
data_size() { find "$data" -type f -exec cat {} + | wc -c; }
has_shrunk() { (($(data_size) <= size - (SNAPSHOTS - 2) * 8192)); }

row backup-list series \
    keepfs 'keepfs backup list series' 'has $SNAPSHOTS complete' \
    restic 'restic_series series snapshots' 'has $SNAPSHOTS $W/series'
row backup-find-series series \
    keepfs 'keepfs backup find series unique' 'has $SNAPSHOTS /unique' \
    restic 'restic_series series find unique' 'has $SNAPSHOTS /unique'

# Neither frees any data.
row backup-prune '' \
    keepfs 'keep_two && go && keepfs backup prune $turn' 'has $((SNAPSHOTS - 2)) ^goes' \
    restic 'series $turn && go && restic_keep_two' restic_has_two
row backup-free '' \
    keepfs 'keep_two && note_size $(repository $turn) && go && keepfs backup free $turn --yes' \
        'has_shrunk && keepfs backup list $turn --json | holds "length == 2"' \
    restic 'series $turn && note_size restic-$turn && go &&
        restic_keep_two --prune --max-unused 0' 'has_shrunk && restic_has_two'
