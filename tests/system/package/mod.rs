//! Tests of the Debian package, and of the commands that follow its installation.
//!
//! This module packages the binary under test, runs `lintian`, and installs the package into copies
//! of a minimal Debian, `target/debian-root`. Three such hosts in namespaces run
//! Getting started and the guides, with a stand-in for `systemctl`. One host in user-mode
//! Linux covers installation, `keepfs init`, upgrade and purge under the real systemd. Another
//! boots, is upgraded and shuts down under running programs. Podman runs the commands of
//! `docs/guides/containers.md`, with that Debian as the base image.
//!
//! `.ci/check-install` runs `cargo install` from the packaged crate and from a git URL, as static
//! musl builds if rustup has that target. No test builds the `dist` profile.

mod fixture;
mod getting_started;
mod guides;
mod init;
mod schedule;

use crate::support::cluster::quoted;
use crate::support::shell::try_sh;
use crate::support::{free_address, has_programs};
use crate::system::hosts::run_in_namespace;
use crate::system::systemd;
use fixture::{HERE, PACKAGES, Site, TIMEOUT, clean_root};

#[test]
fn lintian_warns_of_nothing() {
    if clean_root().is_none() || !has_programs(&["lintian"]) {
        return;
    }

    // That tag is about uploads to Debian.
    let lintian = "lintian --fail-on error,warning --suppress-tags initial-upload-closes-no-bugs";
    let ran = try_sh(&format!("{lintian} {}/*-1_*.deb", quoted(&PACKAGES)), TIMEOUT);
    assert_eq!(ran.code, Some(0), "{}{}", ran.out, ran.err);
}

#[test]
fn an_upgrade_keeps_the_daemon_and_a_purge_keeps_the_data() {
    let Some(Site { hosts: [host], .. }) = &Site::new() else { return };
    host.sh("test ! -e /var/log/keepfs; test ! -e /etc/keepfs.toml; cd /usr/share
        ls man/man1/keepfs-init.1.gz man/man8/mount.keepfs.8.gz keepfs/alerts.yml \
            bash-completion/completions/keepfs zsh/vendor-completions/_keepfs \
            fish/vendor_completions.d/keepfs.fish doc/keepfs/docs/getting-started.md \
            /lib/systemd/system/keepfs-mount.service
        zgrep -A 30 '^==== zstd-sys ' doc/keepfs/third-party-licenses.gz | grep -i copyright
        test -x doc/keepfs/examples/backup.sh -a -x doc/keepfs/examples/zookeeper_list.py
        zgrep 'N NAMESPACE]' man/man8/mount.keepfs.8.gz");
    host.sh("keepfs init; echo kept > /keep/file; sha256sum /etc/keepfs.* > sums");
    assert!(!host.sh("keepfs status").contains("newer binary"));

    host.sh("keepfs lock /keep/job.lck -- dpkg -i keepfs_*-2_*.deb | grep 'keep the old binary'
        test ! -e /var/log/unexpected-systemctl");
    for status in ["keepfs status web1", "setpriv --reuid nobody keepfs status"] {
        assert!(host.sh(status).contains("a newer binary is waiting at /usr/bin/keepfs"));
    }
    assert!(host.sh("keepfs status --json").contains(r#""newer_binary":"/usr/bin/keepfs""#));
    assert_eq!(host.sh("mount -t keepfs web1:/ /mnt; cat /mnt/file; umount /mnt"), "kept");

    host.stop_daemon();
    host.sh("dpkg -r keepfs; dpkg -i keepfs_*-2_*.deb | grep 'systemctl enable --now keepfs'");
    for command in ["keepfs status", "keepfs member list"] {
        host.fails(command, "`systemctl start keepfs`");
    }
    host.sh("dpkg --purge keepfs; test ! -e /usr/bin/keepfs; sha256sum --check sums");
    host.sh("dpkg -i keepfs_*-2_*.deb; keepfs init");
    assert_eq!(host.sh("cat /keep/file"), "kept");
    assert!(!host.sh("keepfs status").contains("newer binary"));
}

/// Boots the clean root with `variables` for `boot_systemd.sh`, and waits for its checks to pass.
/// Returns the console's later output, or `None` if the test must be skipped.
fn run_under_systemd(variables: &str) -> Option<String> {
    let root = quoted(&clean_root().filter(|_| systemd::can_boot())?);
    let packages = quoted(&PACKAGES);

    let init = format!("{HERE}/boot_systemd.sh debian={root} packages={packages} {variables}");
    let console = systemd::boot(&init);
    let Some((_, rest)) = console.split_once("\nall of it worked") else {
        // A report may show only the start of this message.
        let cause = console.find("\nfailed at line").map_or("", |at| &console[at..]);
        let last = Vec::from_iter(console.lines().rev().take(10));
        panic!("{cause}\nlast lines, backward: {last:#?}\n{console}")
    };
    Some(rest.to_owned())
}

#[test]
fn install_init_upgrade_and_purge_work_under_systemd() {
    run_under_systemd("goal=lifecycle.service");
}

#[test]
fn a_host_boots_upgrades_and_shuts_down_under_running_programs() {
    let variables = "goal=multi-user.target prepare=prepare_boot.sh";
    let Some(shutdown) = run_under_systemd(variables) else { return };

    for line in ["app stopped before keepfs", "the lock is free", "nothing is mounted", "reboot: "]
    {
        assert!(shutdown.contains(line), "{line}:\n{shutdown}");
    }
    assert!(!shutdown.contains("Waiting for process"), "{shutdown}");
}

#[test]
fn the_guide_to_containers_works_with_podman() {
    let Some(root) = clean_root().filter(|_| has_programs(&["podman", "runc"])) else { return };
    let sources = env!("CARGO_MANIFEST_DIR");

    run_in_namespace(&format!(
        "sources='{sources}' debian={} replica={}; . '{HERE}/containers.sh'",
        quoted(&root),
        free_address()
    ));
}
