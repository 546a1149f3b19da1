//! Tests of the cluster key and join tokens: authentication, key rotation and revocation.

use crate::support::cluster::{Cluster, quoted};
use crate::support::{KEEPFS, can_mount, eventually, free_address, key, shell};
use keepfs::peers::identity::{
    Credentials, JoinerKey, Keyring, MountCertificate, Role, Subject, Token,
};
use keepfs::peers::redeem_mount;
use keepfs::peers::rpc::bulk::fetch_as_mount;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

fn log_of(cluster: &Cluster, index: usize) -> String {
    fs::read_to_string(cluster.replicas[index].log()).unwrap_or_default()
}

/// Runs one step of `keepfs key rotate` and copies the key file to the other hosts. Waits until
/// every replica has logged its `nth` key reload.
fn rotate_key(cluster: &Cluster, step: &str, nth: usize) {
    let files: Vec<_> = cluster.replicas.iter().map(|replica| replica.data.join("key")).collect();
    shell::sh(&format!("{KEEPFS} key rotate {step} {}", quoted(&files[0])));
    if step != "finish" {
        eventually("the status says who lacks the step", SOON, || {
            cluster.try_sh(&format!("{KEEPFS} status $a"), SOON).out.contains("key file on b, c is")
        });
        let early =
            shell::try_sh(&format!("{KEEPFS} key rotate finish {}", quoted(&files[0])), SOON);
        assert!(early.code == Some(1) && early.err.contains("differs on b, c"), "{early:?}");
    }

    for other in &files[1..] {
        shell::sh(&format!("cp -p {0} {1}.new; mv {1}.new {1}", quoted(&files[0]), quoted(other)));
    }
    for index in 0..files.len() {
        eventually("the replica loads the new key file", SOON, || {
            log_of(cluster, index).matches("changed; reloaded it").count() == nth
        });
    }
}

#[test]
fn the_key_is_rotated_under_write_load() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.sh("mkdir $a/backup/node/web1; echo before > $a/backup/node/web1/backup");
    let [stop, count] = ["stop", "count"].map(|name| cluster.dir.path().join(name));
    let script = format!(
        "n=0; while [ ! -e {} ]; do echo $n > $a/f; echo $n > $b/g; n=$((n+1)); done; echo $n > {}",
        quoted(&stop),
        quoted(&count)
    );
    let _writer = cluster.background(&script);
    rotate_key(&cluster, "begin", 1);
    rotate_key(&cluster, "switch", 2);
    // A replica that restarts during the rotation still reaches the others.
    assert_eq!(cluster.replicas[2].stop(), Some(0));
    cluster.run(&[2]);
    cluster.wait_ready();
    fs::write(cluster.replicas[2].log(), "changed; reloaded it\nchanged; reloaded it\n").unwrap();
    rotate_key(&cluster, "finish", 3);
    assert_eq!(cluster.sh("echo well > $c/h; cat $a/h $b/h"), "well\nwell");
    // The script exits at the first failed write.
    let written = || cluster.sh("cat $a/f").trim().parse::<u64>().unwrap();
    let before = written();
    eventually("the writer makes progress", SOON, || written() > before + 5);
    fs::write(&stop, "").unwrap();
    eventually("no write failed", SOON, || count.exists());

    // Backups encrypted under the old key stay readable on a replica that has only the new key.
    assert_eq!(cluster.replicas[1].stop(), Some(0));
    cluster.run(&[1]);
    cluster.wait_ready();
    assert_eq!(cluster.sh("cat $b/backup/node/web1/backup"), "before");
    cluster.sh("echo after > $c/backup/node/web1/backup");
    assert_eq!(cluster.sh("cat $a/backup/node/web1/backup"), "after");

    // A replica with the old key is rejected.
    assert_eq!(cluster.replicas[2].stop(), Some(0));
    key::write_key(&cluster.replicas[2].data);
    cluster.run(&[2]);
    eventually("the old key is rejected", SOON, || {
        log_of(&cluster, 2).contains("do both have the same key?")
    });
    assert_eq!(cluster.sh("echo on > $a/h; cat $b/h"), "on");
}

/// P9
#[test]
fn only_a_certificate_that_was_enrolled_is_renewed() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let token: Token =
        cluster.sh(&format!("{KEEPFS} token --at $a --role observer")).parse().unwrap();
    let enrolled = redeem_mount(&token, "web1").unwrap();

    // The same subject, signed with the cluster key behind the cluster's back.
    let subject = Subject { role: Role::Replica, ..enrolled.subject().clone() };
    let issuer = Credentials::new(Keyring::parse(key::KEY).unwrap(), subject).unwrap();
    let own_key = JoinerKey::generate().unwrap();
    let request = own_key.request(&token.sealed, "web1").unwrap();
    let grant = issuer.certify_mount(token.sealed.claims.id, "web1", &request).unwrap();
    let unrecorded = MountCertificate::new(&own_key, grant).unwrap();

    let file = quoted(&cluster.replicas[0].data.join("key"));
    cluster.sh(&format!("{KEEPFS} key rotate begin {file}"));
    cluster.replicas[0].wait_for_log("changed; reloaded it");

    let renew = |certificate: &MountCertificate| {
        let state = tempfile::tempdir().unwrap();
        fs::write(state.path().join("certificate"), certificate.to_bytes()).unwrap();
        let flags = format!("--cluster {} --state {}", token.addresses[0], quoted(state.path()));
        cluster.try_sh(&format!("{KEEPFS} key renew {flags}"), SOON)
    };
    let refused = renew(&unrecorded);
    assert!(refused.code == Some(1) && refused.err.contains("was not enrolled"), "{refused:?}");
    assert_eq!(renew(&enrolled).code, Some(0));
}

/// O5
#[test]
fn an_overwritten_key_file_is_reported_and_loses_no_backup() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    let file = quoted(&cluster.replicas[0].data.join("key"));
    cluster.sh("mkdir $a/backup/node/db; echo dump > $a/backup/node/db/backup");
    assert_eq!(cluster.try_sh(&format!("{KEEPFS} key --output {file}"), SOON).code, Some(1));

    // The shell empties the file even if the command fails.
    for flags in ["", "--mistyped"] {
        let overwrite = format!("{KEEPFS} key {flags} > {file} || true");
        let repair = format!("cp {file}-in-use {file}");

        cluster.sh(&overwrite);
        await_key_warnings(&cluster, 1);
        for report in ["status $a", "doctor"] {
            cluster.sh(&format!("({KEEPFS} {report} || true) | grep 'the key file '{file}"));
        }
        cluster.sh(&repair);
        await_key_warnings(&cluster, 0);

        cluster.sh(&format!("test ! -e {file}-in-use; {overwrite}"));
        assert_eq!(cluster.replicas[0].stop(), Some(0));
        cluster.run(&[0]);
        cluster.wait_ready();
        await_key_warnings(&cluster, 1);
        cluster.sh(&repair);
        await_key_warnings(&cluster, 0);
    }
}

#[test]
fn a_replica_that_started_with_a_wrong_key_takes_the_right_one() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    let file = cluster.replicas[0].data.join("key");
    cluster.sh("mkdir $a/backup/node/db; echo dump > $a/backup/node/db/backup");

    assert_eq!(cluster.replicas[0].stop(), Some(0));
    cluster.sh(&format!("{KEEPFS} key > {}", quoted(&file)));
    cluster.run(&[0]);
    cluster.wait_ready();

    eventually("the status names the cause", SOON, || {
        cluster.sh("cat $a/.keepfs/status").contains("does not open the backups")
    });
    let restore = cluster.try_sh(&format!("{KEEPFS} backup restore --at $a db -"), SOON);
    assert!(restore.err.contains("put the cluster's key back"), "{restore:?}");

    let saved = file.with_file_name("key-in-use");
    fs::write(&file, "another slip").unwrap();
    cluster.replicas[0].wait_for_log("the replica keeps its key");
    assert!(!saved.exists(), "the next start would take the wrong key");

    fs::write(file, key::KEY).unwrap();
    cluster.replicas[0].wait_for_log("changed; reloaded it");
    await_key_warnings(&cluster, 0);

    assert_eq!(cluster.replicas[0].stop(), Some(0));
    fs::write(saved, "damaged").unwrap();
    cluster.run(&[0]);
    cluster.wait_ready();
    await_key_warnings(&cluster, 0);
}

#[test]
fn a_saved_key_is_kept_intact_and_not_called_right_without_a_backup() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let file = cluster.replicas[0].data.join("key");
    let saved = file.with_file_name("key-in-use");

    fs::write(&file, "a slip").unwrap();
    cluster.replicas[0].wait_for_log("stop the replica, remove that copy");
    let key = fs::read(&saved).unwrap();

    fs::remove_file(&saved).unwrap();
    eventually("the copy is back", SOON, || fs::read(&saved).is_ok_and(|copy| copy == key));
}

#[test]
fn up_writes_no_key_into_a_directory_in_use() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let data = &cluster.replicas[0].data;
    fs::remove_file(data.join("key")).unwrap();

    let ran = cluster.try_sh(&format!("{KEEPFS} up $a-other --data {}", quoted(data)), SOON);
    assert!(ran.code == Some(1) && ran.err.contains("in use by process"), "{ran:?}");
    assert!(!data.join("key").exists());
}

/// Waits for `count` warnings of a wrong key file, and asserts that the backup opens then.
fn await_key_warnings(cluster: &Cluster, count: usize) {
    let sample = format!("\nkeepfs_wrong_key_files {count}\n");
    eventually(&sample, SOON, || cluster.sh("cat $a/.keepfs/metrics").contains(&sample));

    assert_eq!(cluster.sh("cat $a/backup/node/db/backup"), "dump");
}

#[test]
fn key_and_token_say_what_they_have_made() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);

    for (command, notice) in [("key", "a new key"), ("token --at $a", "receives the cluster key")] {
        let ran = cluster.try_sh(&format!("{KEEPFS} {command}"), SOON);
        assert!(ran.out.lines().count() == 1 && ran.err.contains(notice), "{ran:?}");
    }
}

#[test]
fn a_token_is_all_that_a_new_replica_needs() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let (a, data) = (&cluster.replicas[0], cluster.dir.path().join("new"));
    let token_command = |arguments: &str| {
        shell::sh(&format!("{KEEPFS} token --at {} {arguments}", quoted(&a.data)))
    };
    let token = token_command("");
    let serve = |token: &str, name: &str, data: &std::path::Path| {
        let free = free_address();
        format!(
            "{KEEPFS} serve --name {name} --data {} --listen {free} --join {token} 2>&1",
            quoted(data)
        )
    };
    let _new = cluster.background(&serve(&token, "z", &data));
    eventually("the new replica is a member", SOON, || {
        cluster.sh("cat $a/.keepfs/members").contains("z")
    });
    let stored_key = fs::read_to_string(data.join("key")).unwrap();
    assert_eq!(stored_key, key::KEY);
    assert_eq!(shell::sh(&format!("stat -c %a {}", quoted(&data.join("key")))), "600");
    // The token is for a single use.
    let other = cluster.dir.path().join("other");
    let ran = shell::try_sh(&serve(&token, "y", &other), SOON);
    assert_eq!(ran.code, Some(3));
    assert!(ran.out.contains("used up"), "{ran:?}");
    assert!(!other.join("key").exists());
    let rows: Vec<String> = token_command("list").lines().map(str::to_owned).collect();
    assert!(rows.len() == 2 && rows[1].contains("0 of 1") && rows[1].ends_with("used"), "{rows:?}");
    // A token is rejected for another name, and after it is revoked.
    let token = token_command("--uses 2 --name x");
    let ran = shell::try_sh(&serve(&token, "w", &cluster.dir.path().join("fourth")), SOON);
    assert!(ran.code == Some(3) && ran.out.contains("for x only"), "{ran:?}");
    let tokens: serde_json::Value = serde_json::from_str(&token_command("list --json")).unwrap();
    let known = tokens.as_array().unwrap().iter().find(|row| row["state"] == "valid").unwrap();
    assert_eq!((&known["name"], &known["left"]), (&"x".into(), &2.into()));
    token_command(&format!("revoke {}", known["id"].as_str().unwrap()));
    let ran = shell::try_sh(&serve(&token, "x", &cluster.dir.path().join("third")), SOON);
    assert!(ran.code == Some(3) && ran.out.contains("revoked"), "{ran:?}");
    token_command("--ttl 1ms");
    eventually("the token expires", SOON, || token_command("list").contains("expired"));
    let script = format!("{KEEPFS} token --at {} revoke 1", quoted(&a.data));
    let ran = shell::try_sh(&script, SOON);
    assert!(ran.code == Some(1) && ran.err.contains("knows no token"), "{ran:?}");
}

#[test]
fn a_mount_enrolls_with_a_token_and_loses_access_when_it_is_revoked() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    cluster.sh("mkdir -p $a/backup/node/a; echo what > $a/backup/node/a/backup");
    let at = |replica: usize| quoted(&cluster.replicas[replica].data);
    let token = |arguments: &str| shell::sh(&format!("{KEEPFS} token --at {} {arguments}", at(0)));
    let text = token("--role mount --name web1");
    let serve = format!(
        "{KEEPFS} serve --name web1 --data {} --listen {} --join {text} 2>&1",
        quoted(&cluster.dir.path().join("new")),
        free_address()
    );
    let ran = shell::try_sh(&serve, SOON);
    assert!(ran.code == Some(3) && ran.out.contains("a token for a mount is not"), "{ran:?}");
    let parsed: Token = text.parse().unwrap();
    let other = redeem_mount(&parsed, "web2").err().unwrap().to_string();
    assert!(other.contains("for web1 only"), "{other}");
    let mount = redeem_mount(&parsed, "web1").unwrap();
    // The mount can fetch backup files from every replica that has applied its enrollment.
    let link = quoted(&cluster.replicas[0].data.join("backup/node/a"));
    let listing = format!("{}/files", shell::sh(&format!("basename $(readlink {link})")));
    let fetch = |address: &str| {
        let (_, mut data) = fetch_as_mount(address, &mount, "backup", &listing, 0, u64::MAX)?;
        let mut text = String::new();
        data.read_to_string(&mut text)?;
        std::io::Result::Ok(text)
    };
    for address in &parsed.addresses {
        eventually("the mount is admitted", SOON, || {
            fetch(address).is_ok_and(|text| text.contains("pack"))
        });
    }
    let tokens: serde_json::Value = serde_json::from_str(&token("list --json")).unwrap();
    let row = tokens.as_array().unwrap().iter().find(|row| row["role"] == "mount").unwrap();
    assert_eq!((&row["mounts"], &row["state"]), (&1.into(), &"used".into()));
    token(&format!("revoke {text}"));
    for address in &parsed.addresses {
        eventually("the mount is rejected", SOON, || {
            fetch(address).is_err_and(|error| error.to_string().contains("revoked"))
        });
    }
    assert!(redeem_mount(&parsed, "web1").is_err());
}

#[test]
fn a_missing_or_insecure_key_file_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("d"), dir.path().join("key"));
    let address = free_address();
    let serve = |more: &str| {
        let script = format!(
            "{KEEPFS} serve --name a --data {} --listen {address} --bootstrap a={address} {more}",
            quoted(&data)
        );
        shell::try_sh(&script, SOON)
    };
    let ran = serve("");
    assert_eq!(ran.code, Some(1));
    assert!(ran.err.contains("keepfs key --output FILE"), "{ran:?}");
    shell::sh(&format!("umask 022; {KEEPFS} key > {}", quoted(&file)));
    assert_eq!(shell::sh(&format!("stat -c %a {}", quoted(&file))), "600");
    shell::sh(&format!("chmod 644 {}", quoted(&file)));
    let ran = serve(&format!("--key {}", quoted(&file)));
    assert_eq!(ran.code, Some(1));
    assert!(ran.err.contains(&format!("chmod 600 {}", file.display())), "{ran:?}");
    shell::sh(&format!("chmod 600 {}", quoted(&file)));
    // Only root can change the owner.
    if std::os::unix::fs::chown(&file, Some(65534), None).is_ok() {
        let ran = serve(&format!("--key {}", quoted(&file)));
        assert_eq!(ran.code, Some(1));
        assert!(ran.err.contains("belongs to user 65534"), "{ran:?}");
    }
    let fifo = dir.path().join("fifo");
    shell::sh(&format!("mkfifo -m 600 {}", quoted(&fifo)));
    for odd in [&fifo, Path::new("/dev/null")] {
        let ran = serve(&format!("--key {}", quoted(odd)));
        assert_eq!(ran.code, Some(1), "{ran:?}");
        assert!(ran.err.contains("is not a regular file"), "{ran:?}");
    }
}
