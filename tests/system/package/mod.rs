//! Tests of the Debian package, and of the commands that follow its installation.

mod fixture;
mod getting_started;
mod init;
mod schedule;

use crate::support::cluster::quoted;
use crate::support::has_programs;
use crate::support::shell::try_sh;
use crate::systemd;
use fixture::{HERE, PACKAGES, Site, TIMEOUT, clean_root};

#[test]
fn lintian_finds_no_error() {
    if clean_root().is_none() || !has_programs(&["lintian"]) {
        return;
    }
    let ran = try_sh(&format!("lintian --fail-on error {}/*-1_*.deb", quoted(&PACKAGES)), TIMEOUT);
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

#[test]
fn install_init_upgrade_and_purge_work_under_systemd() {
    let Some(root) = clean_root().filter(|_| systemd::can_boot()) else { return };
    let (root, packages) = (quoted(&root), quoted(&PACKAGES));
    let console =
        systemd::boot(&format!("{HERE}/boot_systemd.sh debian={root} packages={packages}"));
    assert!(console.contains("\nall of it worked"), "{console}");
}
