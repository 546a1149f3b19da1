//! Tests of wildcards in `path`, exclude files, tagged directories and `one_file_system`.

use super::sources::Mounted;
use crate::support::is_root;
use crate::system::backup::fixture::BackupFixture;

const RUN: &str = "$k backup run web --at $a";

/// Runs a task with these settings, and returns the paths that it stored below `$s`.
fn stored(runs: &BackupFixture, settings: &str) -> String {
    runs.sh(&format!(
        "echo \"full {settings}\" > $a$n/strategy && {RUN} >&2 && cd $a$n/snapshots/latest/files$s &&
         find . -printf '%P\n' | LC_ALL=C sort | xargs"
    ))
}

#[test]
fn wildcards_are_expanded_in_each_run_unless_the_path_exists() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh("cd $s; mkdir -p a/data .b/data c/data '[ac]'; echo row > a/data/row");
    let settings = "path=$s/*/data exclude=$s/c";
    assert_eq!(stored(&runs, settings), ".b .b/data a a/data a/data/row");
    runs.sh("mv $s/.b $s/d; ! grep warning $a$n/run");
    assert_eq!(stored(&runs, settings), "a a/data a/data/row d d/data");
    assert_eq!(runs.sh("$k backup restore web:$s/a/data/row - --at $a"), "row");
    assert_eq!(stored(&runs, "path=$s/[ac]"), "[ac]");
    runs.sh("grep 'wildcards are not expanded' $a$n/run");
    assert_eq!(stored(&runs, "path=$s/{sub,none}/t?o"), "sub sub/two");
    let merged = "$k backup restore web:$s $s.all --at $a >&2; LC_ALL=C ls -A $s.all | xargs";
    assert_eq!(runs.sh(merged), "[ac] a d sub");

    runs.sh("touch $s/c/{1..1001}");
    for (path, error) in
        [("*.no", "No such file"), ("**/two", "not supported"), ("c/*", "1000 matches")]
    {
        runs.fails(&format!("echo \"full path=$s/{path}\" > $a$n/strategy; {RUN}"), error);
    }
}

#[test]
fn a_run_warns_if_a_wildcard_follows_a_users_link_to_foreign_files() {
    if !crate::support::is_root() {
        return;
    }
    let Some(runs) = BackupFixture::single_replica() else { return };

    runs.sh("mkdir -p $s/home/u; ln -s $s/sub $s/home/u/data");
    stored(&runs, "path=$s/home/*/data");
    runs.sh("! grep warning $a$n/run");

    runs.sh("chown -h 65534 $s/home/u/data");
    for pattern in ["*/data", "*/data/two"] {
        stored(&runs, &format!("path=$s/home/{pattern}"));
        runs.sh("grep \"home/u/data is a user's link\" $a$n/run");
    }
}

#[test]
fn exclude_files_and_tags_leave_entries_out() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh(r"cd $s; mkdir cache fake own; touch {cache,fake,own}/x own/.nobackup {a,b}.log 'c d'
        echo 'Signature: 8a477f597d28d172789f06886806bc55' > cache/CACHEDIR.TAG
        seq 50 > fake/CACHEDIR.TAG
        printf '\xef\xbb\xbf*.log \r\n\r\n# caf\xe9\r\n  c d\r\nre:one\r\nsh:%s' $s/sub > $s.list
        printf '%s\n' 'Exclude-Caches = True' 'exclude_file = /replaced' > $a/backup/strategy/full");
    let settings = "path=$s exclude-file=$s.list exclude=!b.log exclude_if_present=.nobackup";
    assert_eq!(
        stored(&runs, settings),
        "b.log cache cache/CACHEDIR.TAG fake fake/CACHEDIR.TAG fake/x one own own/.nobackup"
    );
    runs.sh("grep \"skipped tagged = $s/cache\" $a$n/run && grep 'line 5: its prefix' $a$n/run");
    runs.sh("$k backup check --at $a | grep 'line 5: its prefix'");
    for (change, error) in [
        ("echo '[z-a]' > $s.list", "line 1: this is not a valid"),
        ("echo one | iconv -t UTF-16 > $s.list", "not UTF-8"),
        ("truncate -s 2M $s.list", "too large"),
        ("rm $s.list", "No such file"),
        ("mkfifo $s.list", "not a regular file"),
    ] {
        runs.fails(&format!("{change}; {RUN}"), error);
    }
}

#[test]
fn one_file_system_enters_only_the_mounts_that_are_named() {
    let Some(runs) = BackupFixture::single_replica().filter(|_| is_root()) else { return };
    let _mounted = Mounted(runs.cluster.dir.path().join("files/sub"));
    runs.sh("mount -t tmpfs disk $s/sub; mkdir -p $s/sub/{a,b}/x");
    let (all, one) = ("one sub sub/a sub/a/x sub/b sub/b/x", "path=$s one_file_system=yes");
    assert_eq!(stored(&runs, &format!("{one} path=$s/sub")), all);
    assert_eq!(stored(&runs, &format!("{one} path=$s/sub/a")), "one sub sub/a sub/a/x");
    assert_eq!(stored(&runs, "path=$s one_file_system=no"), all);
    assert_eq!(stored(&runs, one), "one sub");
    // A disk that is left out is not missed.
    runs.sh("grep \"skipped mount = $s/sub\" $a$n/run && umount -l $s/sub");
    assert_eq!(stored(&runs, one), "one sub sub/two");
}
