//! The F promises: file contents.

use super::{hosts, together};
use crate::support::SetOnDrop;
use crate::support::has_linux;
use crate::support::mounted::FILE_BYTES;
use crate::support::shell::sh;
use crate::support::system::{self, Mapping, errno};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// **F1** A write is durable on a majority before `write` returns. `write` reports its errors,
/// never `close`.
#[test]
fn f1_a_write_is_committed_when_it_returns() {
    let Some(hosts) = hosts("f1") else { return };
    let mut file = File::create(hosts.a.join("f")).unwrap();
    for round in 0..50_u64 {
        file.write_at(&round.to_be_bytes(), 0).unwrap();
        let all = [&hosts.a, &hosts.b, &hosts.c];
        let contents: Vec<_> =
            all.into_iter().map(|host| fs::read(host.join("f")).unwrap()).collect();
        assert_eq!(contents, vec![round.to_be_bytes().to_vec(); 3]);
    }
    // The `write` itself reports the error, while the descriptor is still open.
    assert_eq!(errno(file.write_at(b"x", FILE_BYTES)), libc::EFBIG);
    file.flush().unwrap();
    let script = format!("echo x > {}/missing/f", hosts.a.display());
    let result = crate::support::shell::try_sh(&script, std::time::Duration::from_secs(10));
    assert_eq!(result.code, Some(1), "{result:?}");
}

/// **F2** `O_TRUNC` and the first write are atomic: during `echo x > f`, no reader on any host sees
/// an empty file. Only a reader on the writer's host may, once it has waited for that write (F4).
#[test]
fn f2_truncate_and_first_write_are_atomic() {
    let Some(hosts) = hosts("f2") else { return };
    let path = hosts.a.join("f");
    fs::write(&path, "old\n").unwrap();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let running = SetOnDrop(&done);
        let readers: Vec<_> = hosts
            .all()
            .into_iter()
            .map(|host| {
                let (path, done) = (host.join("f"), &done);
                let is_local = *host == hosts.a;
                scope.spawn(move || {
                    let mut reads = 0;
                    let mut last_whole = Instant::now();
                    while !done.load(Ordering::Relaxed) {
                        let text = fs::read_to_string(&path).unwrap();
                        let has_waited = last_whole.elapsed() >= Duration::from_millis(100);
                        if !(text.is_empty() && is_local && has_waited) {
                            assert!(text == "old\n" || text == "new\n", "saw {text:?}");
                            last_whole = Instant::now();
                        }
                        reads += 1;
                    }
                    reads
                })
            })
            .collect();
        let target = path.display();
        let writers = format!(
            "for i in $(seq 100); do echo old > {target}; printf 'new\n' > {target}; done
             python3 -c 'for i in range(100): open(\"{target}\", \"w\").write(\"old\\n\")'"
        );
        sh(&writers);
        drop(running);
        for reader in readers {
            assert!(reader.join().unwrap() > 20);
        }
    });
}

/// F2: one writer's `close` does not apply the deferred `O_TRUNC` of the next writer.
#[test]
fn f2_two_writers_of_one_host_show_no_empty_file() {
    let Some(hosts) = hosts("f2-two") else { return };
    let (local, remote) = (hosts.a.join("f"), hosts.b.join("f"));
    fs::write(&local, "old").unwrap();
    let mut first = File::create(&local).unwrap();
    first.write_all(b"first").unwrap();
    let mut second = File::create(&local).unwrap();
    drop(first);
    assert_eq!(fs::read(&remote).unwrap(), b"first");
    second.write_all(b"two").unwrap();
    assert_eq!(fs::read(&remote).unwrap(), b"two");
}

/// **F3** A file that is opened with `O_TRUNC` and closed without a write (`: > f`) is empty on
/// every host when `close` returns.
#[test]
fn f3_truncating_alone_takes_effect_at_close() {
    let Some(hosts) = hosts("f3") else { return };
    for command in [": >", "true >", "dash -c ': > \"$0\"'", "truncate -s 0", "cp /dev/null"] {
        fs::write(hosts.a.join("f"), "something").unwrap();
        sh(&format!("{command} {}", hosts.a.join("f").display()));
        for host in hosts.all() {
            assert_eq!(fs::read(host.join("f")).unwrap(), b"", "{command}");
            assert_eq!(fs::metadata(host.join("f")).unwrap().len(), 0, "{command}");
        }
    }
}

/// **F3** `truncate(2)` takes effect before it returns, even if the same thread has just opened the
/// file and another one calls `stat` concurrently.
#[test]
fn f3_truncating_by_path_is_not_deferred() {
    let Some(hosts) = hosts("f3-by-name") else { return };
    let path = hosts.a.join("f");
    fs::write(&path, "something").unwrap();
    let deadline = Instant::now() + Duration::from_secs(3);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while Instant::now() < deadline {
                fs::metadata(&path).unwrap();
            }
        });
        while Instant::now() < deadline {
            fs::write(&path, "something").unwrap();
            let file = OpenOptions::new().write(true).open(&path).unwrap();
            system::truncate(&path, 0).unwrap();
            assert_eq!(fs::read(hosts.b.join("f")).unwrap(), b"");
            // No deferred truncation remains for the `close` to apply.
            fs::write(hosts.b.join("f"), "else").unwrap();
            drop(file);
            assert_eq!(fs::read(hosts.c.join("f")).unwrap(), b"else");
        }
    });
}

/// **F4** Until the first write, a file opened with `O_TRUNC` is empty on its host and unchanged on
/// the others. Other writes and truncations from this host are ordered after the
/// truncation.
#[test]
fn f4_a_truncation_waits_for_the_first_write() {
    let Some(hosts) = hosts("f4").filter(|_| has_linux([6, 6])) else { return };
    let path = hosts.a.join("f");
    fs::write(&path, "0123456789").unwrap();
    let open = |path| {
        OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path).unwrap()
    };
    let mut truncating = open(&path);
    assert_eq!(truncating.metadata().unwrap().len(), 0);
    let mut content = Vec::new();
    truncating.read_to_end(&mut content).unwrap();
    assert_eq!(content, b"");
    together(&hosts, |_, host| {
        let expected = if *host == hosts.a { "" } else { "0123456789" };
        assert_eq!(fs::read_to_string(host.join("f")).unwrap(), expected);
    });
    let other = OpenOptions::new().write(true).open(&path).unwrap();
    other.write_at(b"later", 0).unwrap();
    truncating.write_at(b"!", 7).unwrap();
    drop(truncating);
    for host in hosts.all() {
        assert_eq!(fs::read(host.join("f")).unwrap(), b"later\0\0!");
    }
    let truncating = open(&path);
    assert_eq!(
        fs::read(&path).unwrap(),
        b"",
        "the file must be empty to the thread that truncated it"
    );
    drop(truncating);
    let truncating = open(&path);
    truncating.set_len(3).unwrap();
    drop(truncating);
    assert_eq!(fs::read(hosts.b.join("f")).unwrap(), b"\0\0\0");
}

/// **F5** `O_APPEND` writes at the end that the file has when the write is applied, so concurrent
/// appends from several hosts are neither lost nor overwritten.
#[test]
fn f5_appends_of_all_hosts_are_kept() {
    let Some(hosts) = hosts("f5") else { return };
    let lines = 60;
    File::create(hosts.a.join("log")).unwrap();
    together(&hosts, |index, host| {
        let mut log = OpenOptions::new().append(true).open(host.join("log")).unwrap();
        for line in 0..lines {
            log.write_all(format!("host {index} line {line}\n").as_bytes()).unwrap();
            // A reader on the same host sees only complete lines, wherever the append landed.
            for line in fs::read_to_string(host.join("log")).unwrap().lines() {
                assert!(line.starts_with("host ") && line.contains(" line "), "{line:?}");
            }
        }
    });
    let texts = hosts.all().map(|host| fs::read_to_string(host.join("log")).unwrap());
    assert!(texts.iter().all(|text| *text == texts[0]));
    for index in 0..3 {
        let host_lines =
            texts[0].lines().filter(|line| line.starts_with(&format!("host {index} ")));
        let expected: Vec<_> = (0..lines).map(|line| format!("host {index} line {line}")).collect();
        assert_eq!(host_lines.collect::<Vec<_>>(), expected);
    }
}

/// **F6** A `write` of up to 1020 KiB is atomic. A reader of a file of at most 4096 bytes sees the
/// complete old or new version.
#[test]
fn f6_a_write_is_atomic() {
    let Some(hosts) = hosts("f6") else { return };
    let path = hosts.a.join("f");
    let file = File::create(&path).unwrap();
    let version = || -> u64 {
        let text = system::xattr(&path, "user.keepfs.version").unwrap();
        String::from_utf8(text).unwrap().parse().unwrap()
    };
    let (before, bytes) = (version(), vec![7; 1 + (1020 << 10)]);
    // Use an unaligned buffer, which spans more pages than an aligned one.
    assert_eq!(file.write_at(&bytes[1..], 0).unwrap(), 1020 << 10);
    assert_eq!(version(), before + 1);
    file.set_len(0).unwrap();
    let done = AtomicBool::new(false);
    file.write_at(&[0; 4096], 0).unwrap();
    std::thread::scope(|scope| {
        let running = SetOnDrop(&done);
        let readers = [&hosts.a, &hosts.b].map(|host| {
            let (path, done) = (host.join("f"), &done);
            scope.spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    let bytes = fs::read(&path).unwrap();
                    assert_eq!(bytes.len(), 4096);
                    assert!(bytes.iter().all(|byte| *byte == bytes[0]), "torn read");
                }
            })
        });
        (1..100).for_each(|round| assert_eq!(file.write_at(&[round; 4096], 0).unwrap(), 4096));
        drop(running);
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
}

/// **F6** Reads bypass the page cache, so `cat` gets a single version.
#[test]
fn f6_a_replaced_file_is_read_in_one_version() {
    let Some(hosts) = hosts("f6-restless").filter(|_| has_linux([6, 6])) else { return };
    let (path, long) = (hosts.a.join("f"), "long".repeat(25));
    let read = |file: &mut File| {
        let mut buffer = [0; 8192];
        let length = std::io::Read::read(file, &mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    for host in [&hosts.a, &hosts.b] {
        let began = Instant::now();
        fs::write(&path, "short").unwrap();
        let mut file = File::open(host.join("f")).unwrap();
        assert_eq!(read(&mut file), "short");
        fs::write(&path, &long).unwrap();
        let tail = read(&mut file);
        // The promise ends a second after the last replacement.
        assert!(tail.is_empty() || began.elapsed().as_secs() >= 1, "read another version's tail");
        drop(file);

        let mut file = File::open(host.join("f")).unwrap();
        assert_eq!(read(&mut file), long);
        OpenOptions::new().append(true).open(&path).unwrap().write_all(b"more").unwrap();
        assert_eq!(read(&mut file), "more", "an append must not count as a new version");
        for barrier in [File::lock, File::sync_all] {
            fs::write(&path, "1:a").unwrap();
            let mut file = File::open(host.join("f")).unwrap();
            assert_eq!(read(&mut file), "1:a");
            fs::write(&path, "2:ab").unwrap();
            barrier(&file).unwrap();
            assert_eq!(read(&mut file), "b", "a lock or fsync must show the new version (C3, L7)");
        }
    }
}

/// **F7** A write past `max_file_size` fails with EFBIG and has no effect.
#[test]
fn f7_file_size_is_limited() {
    let Some(hosts) = hosts("f7") else { return };
    let path = hosts.a.join("f");
    fs::write(&path, "kept").unwrap();
    let file = OpenOptions::new().append(true).open(&path).unwrap();
    let writer = OpenOptions::new().write(true).open(&path).unwrap();
    assert_eq!(errno(writer.write_at(b"12", FILE_BYTES - 1)), libc::EFBIG);
    assert_eq!(errno(writer.set_len(FILE_BYTES + 1)), libc::EFBIG);
    assert_eq!(fs::read(hosts.b.join("f")).unwrap(), b"kept");
    writer.set_len(FILE_BYTES - 3).unwrap();
    assert_eq!(errno((&file).write(b"four")), libc::EFBIG);
    assert_eq!(fs::metadata(hosts.b.join("f")).unwrap().len(), FILE_BYTES - 3);
    writer.write_at(b"1", FILE_BYTES - 1).unwrap();
    assert_eq!(fs::metadata(hosts.b.join("f")).unwrap().len(), FILE_BYTES);
}

/// **F8** Holes read as zeros. `fallocate` can grow a file, keep its size, punch holes and zero
/// ranges. `lseek` finds data and holes.
#[test]
fn f8_holes_and_allocation() {
    let Some(hosts) = hosts("f8") else { return };
    let path = hosts.a.join("f");
    let file = File::create(&path).unwrap();
    file.write_at(b"end", 10).unwrap();
    let content = || fs::read(hosts.b.join("f")).unwrap();
    assert_eq!(content(), b"\0\0\0\0\0\0\0\0\0\0end");
    system::fallocate(&file, 0, 0, 16).unwrap();
    assert_eq!(content(), b"\0\0\0\0\0\0\0\0\0\0end\0\0\0");
    system::fallocate(&file, libc::FALLOC_FL_KEEP_SIZE, 0, 100).unwrap();
    assert_eq!(content().len(), 16);
    let punch = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    system::fallocate(&file, punch, 10, 1).unwrap();
    assert_eq!(&content()[10..13], b"\0nd");
    system::fallocate(&file, libc::FALLOC_FL_ZERO_RANGE, 11, 9).unwrap();
    assert_eq!(content(), [0; 20]);
    assert_eq!(
        errno(system::fallocate(&file, libc::FALLOC_FL_COLLAPSE_RANGE, 0, 1)),
        libc::ENOTSUP
    );
    let reader = File::open(&path).unwrap();
    assert!(system::seek(&reader, 0, libc::SEEK_HOLE).unwrap() <= 20);
    assert_eq!(errno(system::seek(&reader, 20, libc::SEEK_DATA)), libc::ENXIO);
    file.write_at(b"data", 4096).unwrap();
    let data = system::seek(&reader, 20, libc::SEEK_DATA).unwrap();
    assert!((20..=4096).contains(&data), "{data}");
    assert_eq!(system::seek(&reader, 4096, libc::SEEK_HOLE).unwrap(), 4100);
}

/// **F9** An open file survives the removal of its last name by any host, until its last descriptor
/// on any host is closed.
#[test]
fn f9_an_unlinked_file_lives_while_it_is_open() {
    let Some(hosts) = hosts("f9") else { return };
    fs::write(hosts.a.join("f"), "still here").unwrap();
    let local = OpenOptions::new().read(true).write(true).open(hosts.a.join("f")).unwrap();
    let remote = File::open(hosts.b.join("f")).unwrap();
    let ino = keepfs::tree::Ino(local.metadata().unwrap().ino());
    fs::remove_file(hosts.c.join("f")).unwrap();
    local.write_at(b"STILL", 0).unwrap();
    let mut text = [0; 10];
    remote.read_at(&mut text, 0).unwrap();
    assert_eq!(&text, b"STILL here");
    assert_eq!(local.metadata().unwrap().nlink(), 0);
    assert!(!hosts.a.join("f").exists());
    hosts.wait_for_orphan_releases();
    drop(local);
    hosts.wait_for_orphan_releases();
    remote.read_at(&mut text, 0).unwrap();
    assert_eq!(&text, b"STILL here");
    drop(remote);
    let is_freed = || hosts.cluster.client(2).tree().attributes(ino).is_none();
    crate::support::eventually("the inode is freed", std::time::Duration::from_secs(10), is_freed);
}

/// **F10** Private and shared mappings work, and a shared mapping shows other hosts' writes.
#[test]
fn f10_mappings() {
    let Some(hosts) = hosts("f10") else { return };
    fs::write(hosts.a.join("f"), "mapped").unwrap();
    let file = File::open(hosts.a.join("f")).unwrap();
    let shared = Mapping::new(&file, libc::MAP_SHARED).unwrap();
    let mut private = Mapping::new(&file, libc::MAP_PRIVATE).unwrap();
    assert_eq!(shared.bytes(), b"mapped");
    private.write(0, b'M');
    assert_eq!((private.bytes(), shared.bytes()), (b"Mapped".to_vec(), b"mapped".to_vec()));
    let remote = OpenOptions::new().write(true).open(hosts.b.join("f")).unwrap();
    remote.write_at(b"MAPPED", 0).unwrap();
    assert_eq!(shared.bytes(), b"MAPPED");
    // The mapping shows local writes too.
    let local = OpenOptions::new().write(true).open(hosts.a.join("f")).unwrap();
    local.write_at(b"z", 5).unwrap();
    assert_eq!(shared.bytes(), b"MAPPEz");
    // A writable descriptor can be mapped as well.
    let read_write = OpenOptions::new().read(true).write(true).open(hosts.a.join("f")).unwrap();
    assert_eq!(Mapping::new(&read_write, libc::MAP_SHARED).unwrap().bytes(), b"MAPPEz");
}
