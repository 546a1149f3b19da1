# Gives keepfs and its peers the same data, for the rows of several groups. At the full size:
#
#   tiny   5 small files                   conf   1,000 small files
#   wide   10,000 files in one directory   many   20,000 files, with 60 MB
#   blob   one file of 900 KB              large  one file of 128 MiB, half of it random

readonly VERSIONS=$(scaled 300)

# $KEY is a file of `wide`, and $ONE a file of `many`.
make_inputs() {
    python3 "$HERE/inputs.py" "$SEED" "$SIZE" && mkdir out &&
        KEY=$(middle_file wide) && ONE=$(middle_file many)
}

middle_file() {
    local files=("$1"/flat/*)
    echo "${files[${#files[@]} / 2]}"
}

make_wide() {
    local file
    need etcd && keepfs file publish wide "$M/wide" || return
    for file in wide.txn*; do etcdctl txn <"$file" >/dev/null || return; done
}

# Each stores `conf` under the name $u.
publish() { keepfs file publish conf "$M/work/$u" >/dev/null; }
etcd_publish() {
    sed "s,^put PREFIX,put $u," conf.txn >"$out.txn" && go && etcdctl txn <"$out.txn" >/dev/null
}
is_published() { diff -r conf "$O/work/$u"; }
etcd_is_published() { etcd_keys "$u/" | has_files conf; }

make_git() {
    cp -r conf repo && git -C repo init -q && git -C repo add . &&
        git -C repo commit -qm first && git -C repo gc -q
}

# A file with many versions, in keepfs and in git.
make_versions() {
    local n
    git init -q versions
    for ((n = 1; n <= VERSIONS; n++)); do
        echo $n >"$M/small/versions"
        printf '%s\n' 'commit refs/heads/v' "committer x <x@example.com> $n +0000" 'data 1' x \
            'M 644 inline f' 'data <<E' $n E
    done | git -C versions fast-import --quiet
}
git_log() { git -C versions log -p v -- f; }
has_versions() { has "$VERSIONS" '^ *\+[0-9]+$'; }

# The repositories of a backup node NAME are restic-NAME and borg-NAME. Each command of restic and
# borg gets NAME first.
node() { mkdir "$N/$1" && echo "$2" >"$N/$1/strategy"; }
new_restic() { restic_in "$1" init -q; }
new_borg() { borg init -e repokey "$W/borg-$1" 2>/dev/null; }
restic_in() { restic -r "$W/restic-$1" "${@:2}"; }
borg_in() { BORG_REPO=$W/borg-$1 borg "${@:2}"; }
borg_create() { borg_in "$1" create -C zstd "${@:2}"; }

# borg_extract NAME ARCHIVE [PATH]: extracts into $out.
borg_extract() { mkdir -p "$out" && (cd "$out" && borg_in "$1" extract "::$2" "${@:3}"); }

# is_restored DIR: $out has that input under its whole path.
is_restored() { diff -r "$1" "$out$W/$1"; }

# back_up NAME ARCHIVE: each system takes a snapshot of the input NAME.
back_up() {
    keepfs backup run "$1" && restic_in "$1" backup -q "$W/$1" && borg_create "$1" "::$2" "$W/$1"
}
start_backups() {
    node "$1" "auto path=$W/$1" && new_restic "$1" && new_borg "$1" && back_up "$1" "$2"
}
make_tiny() { start_backups tiny last; }
make_large() { start_backups large last; }

# Two snapshots, $OLD and $NEW, between which the files *7.conf of `flat` have changed.
make_many() {
    local file
    start_backups many first || return
    for file in many/flat/*7.conf; do echo changed >>"$file"; done

    back_up many last &&
        read -r OLD NEW < <(keepfs backup list many --json | jq -r 'map(.snapshot) | join(" ")') &&
        RESTIC_BOTH=$(restic_in many snapshots --json | jq -r '.[].id')
}

# Lets restic use a node through the REST server of keepfs.
restic_via_keepfs() ( eval "$(keepfs backup key restic "$1")" && restic "${@:2}" )
