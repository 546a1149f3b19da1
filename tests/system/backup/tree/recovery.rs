//! Tests of the recovery from the loss of every replica: by one command, and by the manual steps.

use crate::support::cluster::{Cluster, Settings, quoted};
use crate::support::{KEEPFS, can_mount, eventually, free_address};
use crate::system::backup::fixture::{BackupFixture, SOON};
use crate::system::backup::s3::{self, server::Server};
use std::fs;
use std::path::Path;

const NODE: &str = "/backup/node/.keepfs-tree";
const OFTEN: Settings = &[("KEEPFS_TREE_BACKUP", "1s")];
/// Gives the old cluster data, and one of each safeguard.
const FILL: &str = r#"
    echo 'keep = last 9' > $a/backup/strategy/nightly; echo nightly path=$s > $a$n/strategy
    $k backup run web --at $a; $k backup pause web --at $a
    mkdir $a/gpu; $k role $a/gpu lock --slots 3; $k token --at $a --role mount > $s.token
    $k limits --at $a --file-size 2MiB --inodes 4321; head -c 1500000 /dev/zero > $a/large
    echo 00000000000000aa 0 > $a/backup/strategy/.observer-far
    setfattr -n user.keepfs.root_squash -v 1 $a; touch $a/job.lck; echo the-text > $a/file"#;
/// Prints what must be the same after a recovery.
const SHOW: &str = r#"
    cat $a/file $a$n/backup $a$n/strategy; head -n 1 $a$n/paused
    wc -c < $a/large; $k role $a/gpu | grep -c 3
    getfattr --only-values -n user.keepfs.root_squash $a; $k limits --at $a --json | grep -c 4321
    $k backup key password web --at $a
    cat $a$n/snapshots/2*/manifest | grep -c '"held"'"#;

/// Returns the settings of a cluster that saves its tree often, and has `bucket`.
fn settings(bucket: &Server) -> Settings {
    [OFTEN, &s3::settings(bucket)].concat().leak()
}

fn fencing_token(cluster: &BackupFixture) -> u64 {
    cluster.sh("$k lock $a/job.lck -- printenv KEEPFS_TOKEN").parse().unwrap()
}

/// Waits until the newest backup of the tree has the file `name`, and returns that snapshot.
fn wait_for_saved(cluster: &BackupFixture, name: &str) -> String {
    let saved = format!("$(cut -d' ' -f1 $a{NODE}/.saved)");
    cluster.until(&format!(
        "$k backup restore --at $a .keepfs-tree@{saved} - |
             $k tree restore - $a/probe --path /{name} --dry-run"
    ));
    cluster.sh(&format!("echo {saved}"))
}

fn wait_for_manifest(bucket: &Server, part: &str) {
    let is_manifest = |key: &String| key.contains("/manifests/") && key.contains(part);
    // The reconciler writes manifests, and pauses for up to a minute after a slow round.
    eventually("the bucket has it", 2 * SOON, || bucket.state().objects.keys().any(is_manifest));
}

/// Starts the cluster to be lost. Its last dump, its hold and its password are newer than its saved
/// tree, and all is in the bucket.
fn production(bucket: &Server) -> BackupFixture {
    let old = BackupFixture::on(Cluster::start_with(1, settings(bucket)));
    old.sh(FILL);
    let tree = wait_for_saved(&old, "file");

    old.sh("$k backup hold web@latest --at $a; $k backup key password web --rotate --at $a");
    let dump = old.sh("echo dump > $a$n/backup; ls $a$n/snapshots | grep -v latest | tail -c 9");
    wait_for_manifest(bucket, &tree);
    wait_for_manifest(bucket, &dump);
    old
}

/// A replica that has not started yet. All test clusters have the same key.
fn blank(settings: Settings) -> BackupFixture {
    BackupFixture {
        cluster: Cluster::prepare(Path::new(KEEPFS), vec![(free_address(), None)], settings),
    }
}

fn recover(new: &BackupFixture, arguments: &str) -> String {
    let data = new.cluster.replicas[0].data.display();
    format!(
        "AWS_ACCESS_KEY_ID=me AWS_SECRET_ACCESS_KEY=secret KEEPFS_CONFIG=/dev/null \
         $k recover {arguments} {data}"
    )
}

fn start(new: &mut BackupFixture) {
    new.cluster.run(&[0]);
    new.cluster.wait_ready();
}

/// Returns the number of requests so far that change the bucket.
fn writes(bucket: &Server) -> usize {
    bucket.state().requests.iter().filter(|request| !request.starts_with("GET ")).count()
}

/// S3, S5, S6, S7: from a bucket, as a rehearsal and for real, while the old cluster still runs.
#[test]
fn one_command_recovers_from_a_bucket() {
    if !can_mount() {
        return;
    }
    let bucket = Server::start(None);
    let mut old = production(&bucket);
    let shown = old.sh(SHOW);
    let old_token = fencing_token(&old);
    old.cluster.replicas[0].stop();
    let from = format!("--from {}/b", bucket.url);

    let written = writes(&bucket);
    let mut rehearsal = blank(settings(&bucket));
    rehearsal.sh(&recover(&rehearsal, &format!("{from} --rehearse")));
    start(&mut rehearsal);
    assert_eq!(rehearsal.sh(SHOW), shown);
    rehearsal.sh(
        "rm $a$n/paused; echo \"full path=$a/file period=1m before='touch $s'\" > $a$n/strategy",
    );
    rehearsal.cluster.replicas[0].stop();
    start(&mut rehearsal);
    rehearsal.sh("echo rehearsal | tee $a/file > $a$n/backup");
    rehearsal.until("grep rehearsal $a$n/status && grep a=ok $a$n/status");
    rehearsal.fails("$k backup resume web --at $a", "rehearsal");

    // A pack cannot be read at first. The second run fetches only that.
    let mut new = blank(settings(&bucket));
    let web = String::from_utf8(bucket.state().objects["node/web"].clone()).unwrap();
    let packs = format!("repository/{}/data/", web.trim());
    let pack = bucket.state().objects.keys().find(|key| key.starts_with(&packs)).unwrap().clone();
    bucket.state().unreadable.insert(pack.clone(), "AccessDenied");
    new.fails(&recover(&new, &from), "MISSING: web: 1 of 2 snapshots lack data");
    bucket.state().unreadable.clear();
    assert_eq!(writes(&bucket), written);

    bucket.state().requests.clear();
    let report = new.sh(&recover(&new, &from));
    assert!(report.contains("root squashed") && report.contains("is back"), "{report}");
    assert_eq!(bucket.state().requests.iter().filter(|it| it.contains("/data/")).count(), 1);
    rehearsal.sh(&format!("test ! -e $s; test -z \"$(grep 'state = failed' $a{NODE}/status)\""));
    assert_eq!(writes(&bucket), 0);
    drop(rehearsal);

    start(&mut new);
    assert_eq!(new.sh(SHOW), shown);
    assert!(fencing_token(&new) > old_token);
    new.sh("test ! -e $a/backup/strategy/.observer-far");
    new.sh("$k token list --at $a | grep revoked; echo > $a/later; $k backup verify web --at $a");
    wait_for_manifest(&bucket, &wait_for_saved(&new, "later"));
    new.fails(&recover(&new, &from), "is not empty");

    new.until("grep '/b=ok' $a$n/status");
    start(&mut old);
    let dump = old.sh("echo late > $a$n/backup; ls $a$n/snapshots | grep -v latest | tail -c 9");
    old.until("grep '/b=failing' $a$n/status");
    assert!(!bucket.state().objects.keys().any(|key| key.contains(&dump)));
}

/// S5, S6: from a disk, twice from the same backup, and from sources that lack something.
#[test]
fn one_command_recovers_from_a_disk() {
    if !can_mount() {
        return;
    }
    let bucket = Server::start(None);
    let mut old = production(&bucket);
    let shown = old.sh(SHOW);
    let mut token = fencing_token(&old);
    old.cluster.replicas[0].kill();
    let disk = old.cluster.replicas[0].data.display().to_string();

    for source in [disk.clone(), format!("{disk}/backup/repository")] {
        let mut new = blank(&[]);
        new.sh(&recover(&new, &format!("--from {source}")));
        start(&mut new);
        assert_eq!(new.sh(SHOW), shown);
        new.until("grep held $a$n/paused");
        let before = std::mem::replace(&mut token, fencing_token(&new));
        assert!(token > before, "{before}, then {token}");

        new.cluster.replicas[0].kill();
        let data = new.cluster.replicas[0].data.display();
        new.sh(&format!("$k recover --force --yes-lose-acknowledged-changes {data}"));
        start(&mut new);
        let before = std::mem::replace(&mut token, fencing_token(&new));
        assert!(token > before + 10_000, "the lost replicas may have gone on");
    }

    let mut new = blank(&[]);
    let from = format!("--from {disk}");
    new.sh("umask 077; $k key > $s.key; mkdir $s");
    new.fails(&format!("$k recover {from} --key $s.key $s.new"), "this key opens none");
    new.fails(&recover(&new, "--from $s"), "has no backups");
    new.sh("test ! -e $s.new");

    new.sh(&format!("mv $(realpath {disk}/backup/node/web) $s"));
    new.fails(&recover(&new, &format!("{from} --tree 1a2b3c4d")), "has no snapshot 1a2b3c4d");
    new.cluster.run(&[0]);
    assert!(new.cluster.replicas[0].wait_for_exit().1.contains("unfinished recovery"));
    new.fails(&recover(&new, &from), "MISSING: web: 1 of 1 snapshots are in no source");
    new.sh(&recover(&new, &format!("{from} --from $s")));

    new.fails(&recover(&new, "--from $s"), "no backup of the tree");
    new.sh(&recover(&new, "--from $s --tree none"));
    start(&mut new);
    assert_eq!(new.sh("cat $a$n/backup $a$n/host"), "dump\na");
}

/// Returns the commands of the documented manual steps that follow the copying of the repositories.
fn documented_commands() -> String {
    let page = include_str!("../../../../docs/operations/disaster-recovery.md");
    let section = page.split("\n## ").find(|it| it.starts_with("The manual steps")).unwrap();
    let commands = section.lines().map(str::trim).filter(|line| line.starts_with("keepfs "));
    let commands = Vec::from_iter(commands).join("\n").replace(" /keep", " $a");
    format!("keepfs() {{ $k \"$@\" --at $a; }}\n{}", commands.replace("db1", "web"))
}

/// S3, S5, S6, S7: a new cluster of three has saved its own tree before the repositories arrive.
#[test]
fn the_manual_steps_have_the_same_guards() {
    if !can_mount() {
        return;
    }
    let bucket = Server::start(None);
    let mut old = production(&bucket);
    let shown = old.sh(SHOW);
    let old_token = fencing_token(&old);
    old.cluster.replicas[0].kill();
    let objects = bucket.state().objects.clone();

    let mut new = BackupFixture { cluster: Cluster::start_with(3, settings(&bucket)) };
    new.cluster.add_observer(None, Vec::new());
    new.until(&format!("test -s $a{NODE}/.saved"));
    let own_tree = new.sh(&format!("cut -d' ' -f1 $a{NODE}/.saved"));
    let restore = "$k backup restore --at $a .keepfs-tree - | $k tree restore - $a";
    new.fails(restore, "has an empty tree");
    assert!(new.sh(&format!("{restore} --dry-run 2>&1")).contains("has an empty tree"));

    for (key, content) in objects.iter().filter(|(key, _)| key.starts_with("repository/")) {
        let path = new.cluster.replicas[0].data.join("backup").join(key);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    // One replica misses the skip of zxids. Sessions and their locks outlast it.
    let _holder = new.cluster.background(&format!("{KEEPFS} lock $d/held.lck -- sleep 600"));
    new.until("$k locks --at $a | grep held.lck");
    new.cluster.replicas[2].stop();
    new.fails("$k backup rebuild-catalog --yes --at $a", "cannot fetch manifests from c");
    assert!(fencing_token(&new) > old_token + 10_000);
    new.cluster.run(&[2]);
    new.cluster.wait_ready();
    new.sh("echo seen > $d/seen; sync $c/seen; grep seen $c/seen; ! flock -n $b/held.lck true");

    new.fails("$k status --check $a", "the tree of the lost cluster is not restored");

    // After a partial restore the tree is saved again, but is not taken for the lost one.
    let lost = "$(cat $a/backup/.lost-tree) -";
    new.sh(&format!("{}/file --path /file", restore.replace(".keepfs-tree -", lost)));
    wait_for_saved(&new, "file");
    new.fails(restore, "the new cluster's own tree");
    new.until("grep '/b=failing' $a$n/status");
    let mut now = bucket.state().objects.clone();
    let repository = |key: &str| key.split('/').take(2).collect::<String>();
    now.retain(|key, _| objects.keys().any(|old| repository(old) == repository(key)));
    assert_eq!(Vec::from_iter(now.keys()), Vec::from_iter(objects.keys()));

    new.sh(&documented_commands().replace(".keepfs-tree -", lost));
    assert_eq!(new.sh(SHOW), shown);
    new.until("test ! -e $a$n/.lost-history && grep 'parent\": \"' $a$n/.history");
    new.sh("test ! -e $a/backup/.lost-tree; echo > $a/later");
    assert!(!new.sh("$k status $a").contains("is not restored"));
    new.until(&format!("test -s $a{NODE}/strategy"));
    wait_for_manifest(&bucket, &wait_for_saved(&new, "later"));
    new.fails("$k backup rebuild-catalog --yes --rehearse --at $a", "backups of its own");

    // The bucket now has the trees of two clusters, and the next recovery takes the right one.
    wait_for_manifest(&bucket, &own_tree);
    let mut next = blank(&[]);
    let report = next.try_sh(&recover(&next, &format!("--from {}/b", bucket.url)));
    assert!(report.out.contains("root squashed"), "{report:#?}");
    start(&mut next);
    next.sh("test -e $a/later");
}

/// S5
#[test]
fn a_manual_recovery_fails_if_data_is_missing() {
    if !can_mount() {
        return;
    }
    let bucket = Server::start(None);
    drop(production(&bucket));
    let objects = bucket.state().objects.clone();
    let web = String::from_utf8(objects["node/web"].clone()).unwrap();
    let packs = format!("repository/{}/data/", web.trim());

    let settings = &[("KEEPFS_TREE_BACKUP", "1s")];
    let new = BackupFixture { cluster: Cluster::start_with(1, settings) };
    new.until(&format!(
        "ls {}/backup/repository/*/manifests/*@*",
        quoted(&new.cluster.replicas[0].data)
    ));
    let is_copied = |key: &str| key.starts_with("repository/") && !key.starts_with(&packs);
    for (key, content) in objects.iter().filter(|(key, _)| is_copied(key)) {
        let path = new.cluster.replicas[0].data.join("backup").join(key);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    for _ in 0..2 {
        let rebuilt = new.try_sh("$k backup rebuild-catalog --yes --at $a");
        assert_eq!(rebuilt.code, Some(1), "{rebuilt:#?}");
        assert!(rebuilt.err.contains("web: no replica has all the data"), "{rebuilt:#?}");
        assert!(!rebuilt.out.contains("refused"), "{rebuilt:#?}");
    }
}
