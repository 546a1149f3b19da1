//! Tests of restores by pattern and in place.

use super::fixture::{BackupFixture, CREATE_SPECIAL_FILES, LIST};
use crate::support::guest::{ObserverProcess, token};
use crate::support::{has_programs, is_root};

const RESTORE: &str = "$k backup restore --at $a";

/// Starts a replica with one snapshot of the special files, which are also copied to `$s.saved`.
fn backed_up() -> Option<BackupFixture> {
    let runs = BackupFixture::single_replica().filter(|_| is_root())?;
    runs.sh(CREATE_SPECIAL_FILES);
    runs.sh("cp -a $s $s.saved; echo full path=$s > $a$n/strategy; echo full > $a$n/run");
    Some(runs)
}

fn listing(runs: &BackupFixture) -> String {
    runs.sh(&format!("{LIST}; list $s | cat -v"))
}

#[test]
fn patterns_select_what_is_restored() {
    let Some(runs) = backed_up() else { return };
    for (patterns, expected) in [
        ("-i 't*'", ". ./sub ./sub/two"),
        ("-i $s/sub -e large -i /empty/", ". ./empty ./sub ./sub/two"),
        ("-i sub -i '!two'", ". ./sub ./sub/large"),
        ("-e '[h-z]*'", ". ./empty"),
        ("-i one", ". ./one"),
    ] {
        let restore = format!("{RESTORE} web:$s $s.new {patterns}");
        let planned = runs.sh(&format!(
            "rm -rf $s.new; {restore} -n --json | jq -r .changes[].path | sed s,$s.new,., | xargs
             test ! -e $s.new"
        ));
        assert_eq!(planned, expected);
        assert_eq!(runs.sh(&format!("{restore} >&2; cd $s.new; find | sort | xargs")), expected);
    }
    // Its first name, `hard`, was left out.
    assert_eq!(runs.sh("cat $s.new/one"), "one");
    runs.fails(&format!("{RESTORE} web:$s $s.none -i nothing"), "select nothing");
    runs.fails(&format!("{RESTORE} web:$s $s.new --dry-run"), "is not empty");
    runs.fails(&format!("{RESTORE} web --in-place"), "give DEST");
    runs.fails(&format!("{RESTORE} web:$s $s.none --overwrite never"), "--in-place");
}

/// B40
#[test]
fn the_overwrite_rule_decides_which_files_are_replaced() {
    let Some(runs) = backed_up() else { return };
    let saved = listing(&runs);
    let restore = format!("{RESTORE} web:$s --in-place");
    for (rule, expected) in [
        ("never", "one older TWO newer"),
        ("if-newer", "one one TWO newer"),
        ("if-changed", "one one TWO"),
        ("always", "one one two"),
    ] {
        runs.sh("cd $s; rm -r one pipe link empty; echo older > hard; touch -d 1999-01-01 hard
            echo TWO > sub/two; touch -r $s.saved/sub/two sub/two; echo newer > sparse
            chmod 777 sub");
        let (before, restore) = (listing(&runs), format!("{restore} --overwrite {rule}"));
        let counts = "--json | jq -c '[.entries, .bytes, .replaced, .kept, .missing]'";
        let planned = runs.sh(&format!("{restore} --dry-run {counts}"));
        assert_eq!(listing(&runs), before);
        assert_eq!(runs.sh(&format!("{restore} --verify {counts}")), planned);
        assert_eq!(runs.sh("cd $s; cat one hard sub/two sparse | tr -d '\\0' | xargs"), expected);
    }
    assert_eq!(listing(&runs), saved);
    runs.sh(&format!(
        "cd $s; rm one; touch extra; {restore} --overwrite never && test one -ef hard -a -e extra"
    ));
}

/// B40
#[test]
fn a_restore_in_place_follows_no_link_and_leaves_no_partial_file() {
    let Some(runs) = backed_up() else { return };
    runs.sh("cd $s; mkdir $s.out; echo safe > $s.out/two; rm -r sub one hard pipe; mkdir pipe
        ln -s $s.out sub; ln -s $s.out/two one; ln $s.out/two hard");
    runs.fails(&format!("{RESTORE} web:$s --in-place"), "/pipe: a directory is in its place");
    for path in ["$s", "$s/sub", "$s/sub/", "$s/sub/two"] {
        runs.fails(&format!("{RESTORE} web:{path} --in-place"), "symbolic link");
    }
    assert_eq!(runs.sh("ls -A $s.out; cat $s.out/two $s/one $s/hard"), "two\nsafe\none\none");

    runs.sh("rm $s/sub; mkdir $s/sub; echo old > $s/sub/large");
    let restore = format!("{RESTORE} web:$s/sub/large --in-place");
    let state = || runs.sh("ls -A $s/sub; head -c 9 $s/sub/large | cat -v");
    runs.fails(&format!("trap '' XFSZ; ulimit -f 1000; {restore}"), "File too large");
    assert_eq!(state(), "large\nold");
    let killed = runs.sh(&format!("ulimit -c 0 -f 1000; {restore} || kill -l $?"));
    assert_eq!(killed, "XFSZ");
    assert!(state().ends_with("large\nold"));
    runs.sh(&format!("{restore} && cmp $s/sub/large $s.saved/sub/large"));

    runs.sh("echo old > $s/sub/large; rm -f $s/sub/.keepfs-restore-*");
    let data = runs.cluster.replicas[0].data.display();
    runs.sh(&format!("find {data}/backup/repository -path '*/data/*' -size +400k -delete"));
    runs.fails(&restore, "data is lost");
    assert_eq!(state(), "large\nold");
}

/// Starts a replica with one snapshot of `$s/many`: 300 files in 30 directories that say `new`.
fn many_files() -> Option<BackupFixture> {
    let runs =
        BackupFixture::single_replica().filter(|_| is_root() && has_programs(&["strace"]))?;
    runs.sh(
        "mkdir -p $s/many/{1..30} $s.to; for f in $s/many/{1..30}/{0..9}; do echo new > $f; done
        echo full path=$s/many > $a$n/strategy; echo full > $a$n/run",
    );
    Some(runs)
}

/// Runs `script` in a tmpfs of `size` where those files say `old`. `$restore` restores them.
fn among_old_files(runs: &BackupFixture, size: &str, script: &str) -> String {
    runs.sh(&format!(
        "export s restore=\"{RESTORE} web:$s/many $s.to --in-place\"
        unshare --mount bash -e <<'END'
        mount -t tmpfs -o size={size},huge=never none $s.to; cd $s.to
        mkdir {{1..30}}; for f in {{1..30}}/{{0..9}}; do echo old > $f; done
        left() {{ find -name '.keepfs-restore-*' -printf 'left\\n'; }}
        state() {{ (cat */*; left) | sort | uniq -c | xargs; }}
        {script}\nEND"
    ))
}

/// B40
#[test]
fn small_files_are_synced_in_batches_before_their_renames() {
    let Some(runs) = many_files() else { return };
    let script = "ulimit -n 1024; strace -fyzqq -e trace=fsync,/^rename -o $s.trace $restore >&2
        diff <(cd $s/many; find -printf '%p %T@\\n' | sort) <(find -printf '%p %T@\\n' | sort)
        test \"$(state)\" = '300 new'; cat $s.trace";
    let trace = among_old_files(&runs, "1g", script);

    let (mut synced, mut renamed, mut batches) = (0, 0, 0);
    for line in trace.lines() {
        if line.contains("fsync(") && line.contains("deleted") {
            batches += usize::from(synced == renamed);
            synced += 1;
        }
        renamed += usize::from(line.contains(" renameat"));
        assert!(renamed <= synced, "{trace}");
    }
    assert_eq!((renamed, batches), (300, 2), "{trace}");
}

/// B40
#[test]
fn an_interrupted_batch_leaves_each_file_old_or_new() {
    let Some(runs) = many_files() else { return };
    for (fault, expected) in [
        ("fsync:error=EIO", "300 old"),
        ("fsync:signal=KILL", "300 old"),
        ("/^rename:signal=KILL:when=5", "1 left 4 new 296 old"),
    ] {
        let script = format!("strace -fo /dev/null -e inject={fault} $restore >&2 && exit; state");
        assert_eq!(among_old_files(&runs, "1g", &script), expected, "{fault}");
    }

    // A keepfs mount has no files without a name.
    let strace = "strace -fo /dev/null -e inject=fsync:signal=KILL";
    runs.sh(&format!("! {strace} {RESTORE} web:$s/many $a/to --in-place"));
    assert_eq!(runs.sh("find $a/to -type f | wc -l"), "1");
}

#[test]
fn the_overwrite_rule_spares_what_is_written_while_a_file_waits() {
    let Some(runs) = backed_up().filter(|_| has_programs(&["strace"])) else { return };
    // The restore is stopped at a call after the file's data, and before its rename.
    for (rule, call, prepare, expected) in [
        ("if-newer", "fsync", "touch -d 2000-01-01 $s/sub/two", "1 edited"),
        ("if-newer --verify", "/^fadvise", "touch -d 2000-01-01 $s/sub/two", "1 edited"),
        ("never", "fsync", "rm $s/sub/two", "1 edited"),
        ("always", "fsync", "true", "0 two"),
    ] {
        let outcome = runs.sh(&format!(
            "{prepare}; : > $s.trace
            strace -fo $s.trace -e trace={call} -e inject={call}:signal=STOP:when=1 \\
                {RESTORE} web:$s/sub/two --in-place --overwrite {rule} --json > $s.json &
            until grep -q 'stopped by' $s.trace; do kill -0 $! || exit; sleep 0.02; done
            echo edited > $s/sub/two
            kill -CONT $(grep 'stopped by' $s.trace | cut -d' ' -f1); wait $!
            echo $(jq .kept $s.json) $(cat $s/sub/two)"
        ));
        assert_eq!(outcome, expected, "{rule}");
    }
}

#[test]
fn a_batch_needs_neither_room_nor_many_descriptors() {
    let Some(runs) = many_files() else { return };
    let one_more_file = "$((301 * $(getconf PAGESIZE)))";
    assert_eq!(among_old_files(&runs, one_more_file, "$restore >&2; state"), "300 new");
    assert_eq!(among_old_files(&runs, "1g", "ulimit -n 32; $restore >&2; state"), "300 new");
}

/// B43
#[test]
fn leftovers_are_reported_and_deleted_on_request() {
    let Some(runs) = backed_up() else { return };
    let saved = listing(&runs);
    let restore = format!("{RESTORE} web:$s --in-place");
    let leftovers = |flags: &str| {
        let each = r#".leftovers[] | .path + "=" + .state"#;
        runs.sh(&format!("{restore} {flags} --json | jq -r '{each}' | sed s,$s/,, | xargs"))
    };
    runs.sh(
        "cd $s; mkdir -p new/in $s.out; touch db-wal new/in/a.tmp new/b empty/c.tmp $s.out/safe
        ln -s $s.out out; ln -s $s.out new/out",
    );

    assert_eq!(leftovers(""), "empty/c.tmp=kept db-wal=kept new=kept out=kept");
    let said = runs.sh(&format!("{restore} 2>&1"));
    assert!(said.contains("/db-wal is not in the snapshot, and stays"), "{said}");

    let said =
        runs.sh(&format!("touch $s/one-wal; {RESTORE} web:$s/one --in-place 2>&1; rm $s/one-wal"));
    assert!(said.contains("/one-wal stays, and can undo this restore"), "{said}");

    // Patterns limit the deletion, also in directories of which they restore nothing.
    let by_pattern = "empty/c.tmp=deleted new/in/a.tmp=deleted";
    assert_eq!(leftovers("--delete -i one -i '*.tmp' --dry-run"), by_pattern);
    assert_eq!(leftovers("--delete -i one -i '*.tmp'"), by_pattern);
    let all_but_b = "db-wal=deleted new/in=deleted new/out=deleted out=deleted";
    assert_eq!(leftovers("--delete -e b -e sub"), all_but_b);

    // A failed restore deletes nothing.
    runs.sh("rm $s/one; mkdir $s/one");
    runs.fails(&format!("{restore} --delete"), "nothing is deleted");
    runs.sh("rmdir $s/one");
    assert_eq!(leftovers("--delete"), "new/b=deleted new=deleted");
    assert_eq!(listing(&runs), saved);
    assert_eq!(runs.sh("ls $s.out"), "safe");
    runs.fails(&format!("{RESTORE} web:$s/sub $s --in-place --delete"), "DEST is above");
    runs.fails(&format!("{RESTORE} web:$s $s.new --delete"), "--in-place");

    // The directories of a file come back with it, as they were saved.
    runs.sh(&format!("rm -r $s; {RESTORE} web:$s/sub/two --in-place -n; test ! -e $s"));
    runs.sh(&format!("{RESTORE} web:$s/sub/two --in-place"));
    assert_eq!(runs.sh("stat -c '%a %u' $s/sub; ls $s; cat $s/sub/*"), "2750 1234\nsub\ntwo");
    runs.fails(&format!("{RESTORE} web:$s/one $s.typo/one --in-place"), "No such file");
}

/// B43
#[test]
fn no_deletion_reaches_beyond_what_was_saved() {
    let Some(runs) = BackupFixture::single_replica().filter(|_| is_root()) else { return };
    let key = runs.sh("jq -r .key $a/.keepfs/status.json");
    runs.sh(&format!(
        "cd $s; mkdir -p sub/{{cache,tagged,later,disk,gone,bind,proc}} beside; cp {key} sub/key
         touch sub/{{a.log,listed,cache/a,tagged/.nobackup,tagged/a}} beside/a
         mount -t tmpfs none sub/disk; mount -t tmpfs none sub/gone; mount -t proc none sub/proc
         touch sub/disk/a; echo listed > $s.excludes
         echo full path=$s/sub exclude=*.log exclude=cache exclude_file=$s.excludes \
             exclude_if_present=.nobackup one_file_system=yes > $a$n/strategy
         echo full > $a$n/run"
    ));

    // The rules are those of the snapshot, whatever the strategy and the disk say now.
    runs.sh("cd $s/sub; echo full path=$s/sub > $a$n/strategy; rm $s.excludes tagged/.nobackup
        umount gone proc; mkdir -p new/disk; mount -t tmpfs none new/disk; mount --bind ../beside bind
        touch gone/a new/b.log new/disk/a later/.nobackup later/a");
    let files = || runs.sh("cd $s; find ! -name .nobackup | sort | xargs");
    let before = files();
    runs.sh("touch $s/sub/{wal,new/wal}");
    let said = runs.sh(&format!("{RESTORE} web:$s --in-place --delete 2>&1"));
    assert_eq!(files(), before, "{said}");
    assert!(said.contains("/a.log stays: the backup leaves it out"), "{said}");
    runs.sh("cd $s/sub; umount disk new/disk bind");

    // An incomplete snapshot and an archive do not show which files did not exist.
    runs.sh("echo full path=$s/sub path=$s/absent > $a$n/strategy; ! echo full > $a$n/run
        echo stream expand=tar > $a$n/strategy; tar -cC $s sub > $a$n/backup; touch $s/sub/wal");
    for (state, of, refusal) in [("suspect", "/", "is suspect"), ("complete", "stream", "record")] {
        let chosen = format!(r#".state == "{state}" and (.of[0] | startswith("{of}"))"#);
        let name = runs.sh(&format!(
            "$k backup list web --at $a --json | jq -r '.[] | select({chosen}) | .snapshot'"
        ));
        let path = if of == "stream" { "/sub" } else { "$s/sub" };
        runs.fails(&format!("{RESTORE} web@{name}:{path} $s/sub --in-place --delete"), refusal);
    }
    runs.sh("test -e $s/sub/wal");
}

/// B44, B45
#[test]
fn files_go_back_to_their_own_host_and_owner() {
    let Some(runs) = BackupFixture::single_replica().filter(|_| is_root()) else { return };
    let observer = ObserverProcess::start(&runs.cluster, "g", &["--backups"]);
    let g = observer.mount.display();
    runs.until("ls $a/backup/.orders/g@*");
    runs.sh("chown daemon:daemon $s/one $s/sub; chown bin:bin $s/sub/two; echo g > $a$n/host
        echo full path=$s exclude=*.log > $a$n/strategy");
    runs.until("echo full > $a$n/run");

    // The observer's host has neither the replica's mount nor its socket.
    let on_g = |command: &str| {
        let hide = "umount -l $a; unset KEEPFS_MOUNT; export KEEPFS_RUN=/none XDG_RUNTIME_DIR=/none
            mount -t tmpfs none /run";
        format!("unshare -m sh -ec \"{hide}; $k backup {command}\"")
    };
    let name = runs.sh("readlink $a$n/snapshots/latest");
    let diff = format!("diff web@{name}");
    for command in ["list", "status", "check", "verify web", "ls web", "find web one", &diff] {
        runs.sh(&on_g(command));
    }

    runs.sh("echo mine > $s/one; touch $s/wal $s/a.log");
    let token = token(&runs.cluster, 0);
    let remote = format!("$k backup restore --cluster {token} --state $s.state --name far");
    for restore in [RESTORE, &remote] {
        for what in ["web:$s", "web:$s $s/", "web:$s/one $s", "web /", "web:$s $s/sub/.."] {
            runs.fails(&format!("{restore} {what} --in-place"), "the files are those of g");
        }
    }
    runs.sh(&format!("grep mine $s/one; {RESTORE} web:$s $s.staging --in-place"));
    runs.sh(&on_g("restore web:$s --in-place --delete"));
    assert_eq!(runs.sh("cat $s/one; ls $s | xargs"), "one\na.log one sub");

    runs.sh("setfattr -n user.keepfs.root_squash -v 1 $a; rm $s/one");
    runs.sh(&format!("{}; test -e $s/one", on_g("restore web:$s --in-place")));
    runs.sh("setfattr -n user.keepfs.root_squash -v 0 $a");

    // The snapshot's host counts, not the node's present one.
    runs.sh(&format!("echo a > $a$n/host; $k backup restore --at {g} web:$s --in-place"));
    runs.fails(&format!("{RESTORE} web:$s --in-place"), "--allow-other-host");
    runs.sh(&format!("rm $s/one; {RESTORE} web:$s --in-place --allow-other-host; test -e $s/one"));

    check_owners_on_a_reinstalled_host(&runs);
}

/// There, daemon has other ids and bin does not exist.
fn check_owners_on_a_reinstalled_host(runs: &BackupFixture) {
    runs.sh("printf 'root:x:0:0::/:\ndaemon:x:77:78::/:\nwww:x:1:1::/:\n' | sed 's/$/false/' > $s.passwd
        printf 'root:x:0:\ndaemon:x:78:\n' > $s.group");
    let reinstalled = |flags: &str| {
        let mount = "mount --bind $s.passwd /etc/passwd; mount --bind $s.group /etc/group";
        format!("unshare -m sh -ec \"{mount}; {RESTORE} web:$s $s.back {flags}\" 2>&1")
    };
    let owners = || runs.sh("cd $s.back; stat -c %u:%g one sub sub/two | xargs");
    let refusal = "the user daemon had the id 1, which is www here";
    runs.fails(&reinstalled(""), refusal);
    runs.fails(&reinstalled("--in-place"), "--owners-by-name for this host's ids, or with");
    assert!(runs.sh(&reinstalled("--dry-run")).contains(refusal));
    runs.sh("test ! -e $s.back");

    let said = runs.sh(&reinstalled("--owners-by-number"));
    let warning = "the user daemon had the id 1, and has 77 here: 2 entries keep 1, which is www";
    assert!(said.contains(warning) && said.contains("the group daemon had"), "{said}");
    assert_eq!(owners(), "1:1 1:1 2:2");
    let by_name = "--in-place --overwrite if-changed --owners-by-name";
    runs.fails(&reinstalled(by_name), "the user bin had the id 2, and does not exist here");
    assert_eq!(owners(), "77:78 77:78 2:2");
    runs.sh(&format!("rm -r $s.back; {}", reinstalled("--owners-by-name -e two")));
    assert_eq!(runs.sh("stat -c %u:%g $s.back/one"), "77:78");

    // A name that does not exist here cannot keep an id that another has.
    runs.sh("echo guest:x:2:2::/:/false >> $s.passwd; rm -r $s.back");
    runs.fails(&reinstalled("--owners-by-name"), "the user bin had the id 2, which is guest here");
    runs.sh("test ! -e $s.back");
    runs.sh(&reinstalled("--owners-by-name -e two"));

    // An archive has the names too.
    runs.sh("echo stream expand=tar > $a$n/strategy; tar -cC $s one > $a$n/backup; rm -r $s.back");
    runs.sh(&reinstalled("--owners-by-name").replace("web:$s", "web:/one"));
    assert_eq!(runs.sh("stat -c %u:%g $s.back"), "77:78");
}
