//! The M promises: permissions, timestamps and other metadata.

use super::HOST;
use super::hosts;
use crate::support::shell::{ScriptResult, sh, try_sh};
use crate::support::system::{self, errno};
use std::fs::{self, File, OpenOptions, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::time::Duration;

/// Runs a script as the unprivileged user 65534.
fn as_nobody(script: &str) -> ScriptResult {
    let setpriv = "setpriv --reuid 65534 --regid 65534 --clear-groups";
    try_sh(&format!("{setpriv} bash -c '{script}'"), Duration::from_secs(20))
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

/// **M1** The kernel checks permissions by mode, owner and group. The umask, sticky directories and
/// set-group-id directories work as on a local filesystem.
#[test]
fn m1_permissions() {
    let Some(hosts) = hosts("m1") else { return };
    let (a, b) = (&hosts.a, &hosts.b);
    fs::write(a.join("secret"), "s").unwrap();
    fs::set_permissions(a.join("secret"), Permissions::from_mode(0o600)).unwrap();
    let read = format!("cat {}", b.join("secret").display());
    assert!(as_nobody(&read).err.contains("Permission denied"));
    fs::set_permissions(a.join("secret"), Permissions::from_mode(0o640)).unwrap();
    chown(a.join("secret"), None, Some(65534)).unwrap();
    assert_eq!(as_nobody(&read).out, "s");

    let made = as_nobody(&format!("umask 027; touch {0}/made; mkdir {0}/dir", b.display()));
    assert_eq!(made.code, Some(0), "{made:?}");
    let stat = fs::metadata(a.join("made")).unwrap();
    assert_eq!((stat.uid(), stat.gid(), stat.mode() & 0o7777), (65534, 65534, 0o640));
    assert_eq!(mode(&a.join("dir")), 0o750);

    fs::set_permissions(a, Permissions::from_mode(0o1777)).unwrap();
    let sticky = as_nobody(&format!("rm -f {}", b.join("secret").display()));
    assert!(sticky.err.contains("not permitted"), "{sticky:?}");
    fs::create_dir(a.join("group")).unwrap();
    chown(a.join("group"), None, Some(1234)).unwrap();
    fs::set_permissions(a.join("group"), Permissions::from_mode(0o2777)).unwrap();
    fs::create_dir(b.join("group/sub")).unwrap();
    fs::write(b.join("group/f"), "").unwrap();
    assert_eq!(fs::metadata(a.join("group/f")).unwrap().gid(), 1234);
    assert_eq!(fs::metadata(a.join("group/sub")).unwrap().gid(), 1234);
    assert_eq!(mode(&a.join("group/sub")) & 0o2000, 0o2000);
}

/// **M2** A write or truncation by an unprivileged process clears the set-id bits, and so does
/// every `chown`.
#[test]
fn m2_set_id_bits() {
    let Some(hosts) = hosts("m2") else { return };
    let path = hosts.a.join("f");
    let reset = || {
        fs::write(&path, "data").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o6777)).unwrap();
        assert_eq!(mode(&hosts.b.join("f")), 0o6777);
    };
    let remote = hosts.b.join("f");
    // Request only the mode, so that no other stale attribute makes the kernel refresh it.
    let mode_alone = || sh(&format!("stat -c %a {}", remote.display()));
    for script in ["echo x >>", "echo x >", ": >", "truncate -s 2"] {
        reset();
        assert_eq!(mode_alone(), "6777");
        let result = as_nobody(&format!("{script} {}", remote.display()));
        assert_eq!(result.code, Some(0), "{result:?}");
        assert_eq!(mode_alone(), "777", "{script}");
        assert_eq!(mode(&path), 0o777, "{script}");
        assert_eq!(mode(&remote), 0o777, "{script}");
    }
    reset();
    OpenOptions::new().write(true).open(&path).unwrap().write_at(b"root may", 0).unwrap();
    assert_eq!(mode(&remote), 0o6777);
    chown(&path, Some(1), Some(1)).unwrap();
    assert_eq!(mode(&remote), 0o777);
}

/// **M3** Timestamps are equal on every host, and come from the cluster or from `utimensat`. They
/// have nanosecond precision from 1901 to 2446, and second precision outside. Reads do not change
/// atime.
#[test]
fn m3_times() {
    let Some(hosts) = hosts("m3") else { return };
    let times = |path: &Path| {
        let stat = fs::symlink_metadata(path).unwrap();
        let modified = (stat.mtime(), stat.mtime_nsec());
        ((stat.atime(), stat.atime_nsec()), modified, (stat.ctime(), stat.ctime_nsec()))
    };
    fs::write(hosts.a.join("f"), "x").unwrap();
    let written = times(&hosts.a.join("f"));
    for host in hosts.all() {
        fs::read(host.join("f")).unwrap();
        assert_eq!(times(&host.join("f")), written);
    }
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    assert!(now.as_secs().abs_diff(written.1.0 as u64) < 60);
    let near = [(0, 0), (1, 1), (-1, 0), (-2, 250_000_000), (10_413_792_000, 999_999_999)];
    let far = [(253_402_300_800, 0), (-99_999_999_999, 0)];
    for time in near.into_iter().chain(far) {
        system::set_times(&hosts.b.join("f"), (12, 34), time).unwrap();
        for host in hosts.all() {
            let (access, modification, _) = times(&host.join("f"));
            assert_eq!((access, modification), ((12, 34), time));
        }
    }
    let now = (0, libc::UTIME_NOW);
    system::set_times(&hosts.b.join("f"), (0, libc::UTIME_OMIT), now).unwrap();
    let (access, modification, change) = times(&hosts.c.join("f"));
    assert_eq!(access, (12, 34));
    assert!(modification > written.1 && change >= modification);
}

/// **M4** Extended attributes in the `user` namespace are stored, up to 255 bytes per name, 4 KiB
/// per value and 16 KiB in total; more fails with ENOSPC. Other namespaces fail with EOPNOTSUPP.
#[test]
fn m4_extended_attributes() {
    let Some(hosts) = hosts("m4") else { return };
    let (local, remote) = (hosts.a.join("f"), hosts.b.join("f"));
    File::create(&local).unwrap();
    assert_eq!(system::xattrs(&remote).unwrap(), b"");
    system::set_xattr(&local, "user.one", b"1\0binary", 0).unwrap();
    system::set_xattr(&local, "user.two", &[7; 4096], libc::XATTR_CREATE).unwrap();
    assert_eq!(system::xattr(&remote, "user.one").unwrap(), b"1\0binary");
    assert_eq!(system::xattr(&remote, "user.two").unwrap(), [7; 4096]);
    assert_eq!(system::xattrs(&remote).unwrap(), b"user.one\0user.two\0");
    let again = system::set_xattr(&local, "user.two", b"", libc::XATTR_CREATE);
    assert_eq!(errno(again), libc::EEXIST);
    let new = system::set_xattr(&local, "user.three", b"", libc::XATTR_REPLACE);
    assert_eq!(errno(new), libc::ENODATA);
    system::remove_xattr(&remote, "user.one").unwrap();
    assert_eq!(errno(system::xattr(&local, "user.one")), libc::ENODATA);
    assert_eq!(errno(system::remove_xattr(&local, "user.one")), libc::ENODATA);
    assert_eq!(errno(system::set_xattr(&local, "user.big", &[0; 4097], 0)), libc::ENOSPC);
    for n in 0..2 {
        system::set_xattr(&local, &format!("user.fill{n}"), &[0; 4096], 0).unwrap();
    }
    assert_eq!(errno(system::set_xattr(&local, "user.last", &[0; 4096], 0)), libc::ENOSPC);
    assert_eq!(errno(system::set_xattr(&local, "trusted.x", b"", 0)), libc::ENOTSUP);
    let no_entries = 2_u32.to_le_bytes();
    let set = system::set_xattr(&local, "system.posix_acl_access", &no_entries, 0);
    assert_eq!(errno(set), libc::ENOTSUP);
    assert_eq!(errno(system::xattr(&local, "trusted.x")), libc::ENOTSUP);
    assert_eq!(errno(system::set_xattr(&local, "security.x", b"", 0)), libc::ENOTSUP);
    assert_eq!(errno(system::xattr(&local, "security.capability")), libc::ENODATA);
}

/// **M5** `user.keepfs.*` attributes expose an entry's cluster metadata. They are read-only, unlike
/// the role. They are not listed, so copies of a file do not carry them.
#[test]
fn m5_cluster_metadata_attributes() {
    let Some(hosts) = hosts("m5") else { return };
    let (file, directory) = (hosts.a.join("f"), &hosts.a);
    let text = |path: &Path, name: &str| {
        String::from_utf8(system::xattr(path, &format!("user.keepfs.{name}")).unwrap()).unwrap()
    };
    let number = |path: &Path, name: &str| text(path, name).parse::<u64>().unwrap();
    fs::write(&file, "1").unwrap();
    let created = number(&file, "czxid");
    let modified = number(&file, "mzxid");
    let version = number(&file, "version");
    assert!(created < modified);
    fs::write(&file, "2").unwrap();
    assert_eq!(number(&file, "version"), version + 1);
    assert_eq!(number(&file, "czxid"), created);
    assert!(number(&file, "mzxid") > modified);
    assert!(number(&file, "zxid") >= number(&file, "mzxid"));
    let listings = number(directory, "cversion");
    let before = number(directory, "pzxid");
    fs::write(hosts.b.join("g"), "").unwrap();
    assert!(number(directory, "cversion") > listings && number(directory, "pzxid") > before);
    let metadata = number(&file, "aversion");
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    assert_eq!(number(&file, "aversion"), metadata + 1);
    assert_eq!(text(&file, "owner"), "0x0");
    assert_eq!(errno(system::xattr(&file, "user.keepfs.token")), libc::ENODATA);
    assert_eq!(errno(system::set_xattr(&file, "user.keepfs.version", b"9", 0)), libc::EPERM);
    assert_eq!(errno(system::remove_xattr(&file, "user.keepfs.version")), libc::EPERM);
    assert_eq!(system::xattrs(&file).unwrap(), b"");

    let jobs = hosts.a.join("jobs");
    fs::create_dir(&jobs).unwrap();
    assert_eq!(text(&jobs, "role"), "plain");
    let unknown = system::set_xattr(&jobs, "user.keepfs.role", b"nonsense", 0);
    assert_eq!(errno(unknown), libc::EINVAL);
    system::set_xattr(&jobs, "user.keepfs.role", b"sequential", 0).unwrap();
    assert_eq!(text(&hosts.b.join("jobs"), "role"), "sequential");
    let job = File::create(jobs.join("job-")).unwrap();
    assert_eq!(text(&hosts.b.join("jobs"), "created"), "job-0000000000");
    let name = system::fgetxattr(&job, "user.keepfs.created").unwrap();
    assert_eq!(name, b"job-0000000000");
    assert!(hosts.c.join("jobs/job-0000000000").exists());
    assert!(!hosts.c.join("jobs/job-").exists() && !jobs.join("job-").exists());
    let ephemeral = hosts.a.join("ephemeral");
    fs::create_dir(&ephemeral).unwrap();
    system::set_xattr(&ephemeral, "user.keepfs.role", b"ephemeral", 0).unwrap();
    File::create(ephemeral.join("me")).unwrap();
    let session = hosts.cluster.client(0).session().unwrap();
    assert_eq!(text(&hosts.b.join("ephemeral/me"), "owner"), session.to_string());
}

/// **M6** `statfs` reports the actual byte and inode limits, and the free amounts.
#[test]
fn m6_space() {
    if !crate::support::can_mount() {
        return;
    }
    let cluster = HOST.mounted(2);
    let space = || keepfs::util::statvfs::statvfs(&cluster.root(0)).unwrap();
    let before = space();
    assert_eq!(before.f_blocks * before.f_frsize, 2 << 30);
    assert_eq!((before.f_files, before.f_namemax), (4 << 20, 255));
    fs::write(cluster.root(1).join("f"), vec![1; 1 << 20]).unwrap();
    let is_counted = || (before.f_bfree - space().f_bfree) * before.f_frsize / (1 << 20) == 1;
    let may_lag = Duration::from_secs(10);
    crate::support::eventually("statfs counts the new file", may_lag, is_counted);
    assert_eq!(space().f_ffree, before.f_ffree - 1);
}
