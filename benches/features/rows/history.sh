# The tree's past: `keepfs history`, `undo` and `tree`, and reading in `.keepfs/history`.

publish_and_remove() { publish && keepfs file rm -r "$M/work/$u" && [ ! -e "$O/work/$u" ]; }

# Sets $past to a state of the tree that nobody has read yet.
new_past() {
    echo "$u" >"$M/small/past" && past=$M/.keepfs/history/$(jq .applied "$M/.keepfs/status.json")
}

has_saved_wide() {
    keepfs tree restore --dry-run --path /wide "$1" "$M/work" | has_files wide
}
etcd_has_saved_wide() {
    etcdctl snapshot status -w json "$1" | holds ".totalKey >= $(count_files wide)"
}

row_and_cluster history-diff versions \
    keepfs 'keepfs history --diff $C $R/small/versions' has_versions \
    git git_log has_versions
row history-grep wide \
    keepfs 'new_past && go && grep -rl needle $past/wide' 'has_files wide' \
    disk 'grep -rl needle wide' 'has_files wide'
row_and_cluster undo 'etcd git' \
    keepfs 'publish_and_remove && go && keepfs undo $C $R/work/$u' is_published \
    etcd etcd_publish etcd_is_published \
    git 'git clone -qn repo $out && sync -f . && go && git -C $out checkout -q && sync -f .' \
        'diff -r -x .git conf $out'
row_and_cluster tree-save wide \
    keepfs 'keepfs tree save $C $out' 'has_saved_wide $out' \
    etcd 'etcdctl snapshot save $out' 'etcd_has_saved_wide $out'
row tree-restore etcd \
    keepfs 'publish && keepfs tree save --path $M/work/$u $out && mkdir $M/work/$u.new && go &&
        keepfs tree restore $out $M/work/$u.new' 'diff -r conf $O/work/$u.new' \
    etcd etcd_publish etcd_is_published
row tree-restore-data wide \
    keepfs 'keepfs tree save $out && go && keepfs tree restore $out --data $out.new' \
        'serve_restored $out.new && diff -r -x put -x lock wide k/r/wide' \
    etcd 'etcdctl snapshot save $out && go && etcdctl snapshot restore $out --data-dir $out.new' \
        'etcd_has_saved_wide $out.new/member/snap/db'
