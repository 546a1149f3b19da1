//! Tests that the output of real programs is accepted when complete and rejected when truncated.

use super::{Content, TruncationChecker, holds_any};
use crate::needs::has_programs;
use std::process::Command;

const COMPRESSORS: [&str; 6] = ["gzip", "zstd", "xz", "bzip2", "lz4", "lzip"];

/// Runs a script in a directory that holds `files/`, and returns its output.
fn output(script: &str) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let setup =
        "set -eo pipefail; mkdir files; seq 2000 > files/numbers; ln files/numbers files/link
                 head -c 4096 /dev/zero > files/zeros; echo last > files/zz";
    let mut command = Command::new("bash");
    let ran = command.args(["-c", &format!("{setup}; {script}")]).current_dir(&directory).output();
    let ran = ran.unwrap();
    assert!(ran.status.success(), "{script}: {}", String::from_utf8_lossy(&ran.stderr));
    ran.stdout
}

fn verdict(stream: &[u8], write_size: usize) -> Option<String> {
    content(stream, write_size).defect()
}

fn content(stream: &[u8], write_size: usize) -> Content {
    let mut checker = TruncationChecker::start();
    stream.chunks(write_size).for_each(|data| checker.write(data));
    checker.finish()
}

fn assert_complete(case: &str, stream: &[u8]) {
    for write_size in [7, 1 << 20] {
        assert_eq!(verdict(stream, write_size), None, "{case}, in writes of {write_size} bytes");
    }
}

fn assert_truncated(case: &str, stream: &[u8], program: &str) {
    let expected = format!("the {program} stream is truncated");
    assert_eq!(verdict(stream, 1000), Some(expected), "{case}, cut after {} bytes", stream.len());
}

/// Returns the length without trailing zeros.
fn unpadded(stream: &[u8]) -> usize {
    stream.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

#[test]
fn tar_truncation_is_detected_at_every_block() {
    if !has_programs(&["bsdtar"]) {
        return;
    }

    let long = "touch files/$(printf %0150d 1)";
    let holes =
        "for i in $(seq 30); do echo x | dd of=files/holes bs=64K seek=$i status=none; done";
    for script in [
        "tar c --format=v7 --sort=name files".to_owned(),
        "tar c --format=ustar -b 1 --sort=name files".to_owned(),
        format!("{long}; {holes}; tar c --sparse -V label --sort=name files"),
        format!("{long}; {holes}; tar c --format=pax --sparse --sort=name files"),
        "tar c -g state files".to_owned(),
        format!("{long}; {holes}; bsdtar cf - files | cat"),
        // The zeros inside the outer archive look like its end.
        "tar cf inner files; tar c inner files/zz".to_owned(),
    ] {
        let archive = output(&script);
        assert_complete(&script, &archive);
        for length in (512..unpadded(&archive) + 512).step_by(512) {
            assert_truncated(&script, &archive[..length], "tar");
        }
    }
}

#[test]
fn data_after_a_tar_archive_is_ignored_unless_it_is_another_archive() {
    assert_complete("text after the end", &output("tar c files; echo Connection closed."));
    let two = output("tar c files; tar c files");
    assert_complete("two archives", &two);
    assert_truncated("two archives", &two[..two.len() / 2 + 2048], "tar");
}

#[test]
fn a_damaged_tar_header_is_found() {
    for fill in [0, b'x'] {
        let mut archive = output("tar c files/zz files/numbers");
        archive[1024..1536].fill(fill);
        let expected = "the archive is damaged: after 1 files, a header is invalid";
        assert_eq!(verdict(&archive, 1000).as_deref(), Some(expected));
    }
}

#[test]
fn compressed_stream_truncation_is_detected_in_all_formats() {
    if !has_programs(&["bsdtar", "pzstd"]) || !has_programs(&COMPRESSORS) {
        return;
    }

    for (script, program) in [
        ("tar cz files", "gzip"),
        ("bsdtar czf - files | cat", "gzip"),
        ("gzip < /dev/null; gzip -c files/numbers", "gzip"),
        ("tar c --zstd files", "zstd"),
        ("bsdtar cf - --zstd files | cat", "zstd"),
        ("tar c files | pzstd -q", "zstd"),
        ("tar c files | zstd --no-check --long", "zstd"),
        ("(tar c files; head -c 400K /dev/zero) | zstd --long=28", "zstd"),
        ("bsdtar cJf - files | cat", "xz"),
        ("tar c files | xz -T2 --block-size=8K", "xz"),
        ("tar c files | xz --lzma2=dict=256M,mf=hc3", "xz"),
        ("bsdtar cjf - files | cat", "bzip2"),
        ("tar c files | lz4", "lz4"),
        ("tar c files | lz4 -l", "lz4"),
        ("tar c files | lzip", "lzip"),
        ("bsdtar cf - --lzip files | cat", "lzip"),
        ("bsdtar cf - --format zip files | cat", "zip"),
    ] {
        let stream = output(script);
        assert_complete(script, &stream);
        // Zeros at the end may belong to the last checksum or record.
        let length = unpadded(&stream);
        for length in (30..length).step_by(199).chain([length - 1]) {
            assert_truncated(script, &stream[..length], program);
        }
    }
}

#[test]
fn the_content_of_a_compressed_stream_is_checked() {
    if !has_programs(&["pzstd"]) || !has_programs(&COMPRESSORS) {
        return;
    }

    let cut = "tar cf all files; head -c 2048 all >cut; tail -c +2049 all >rest";
    for compress in
        COMPRESSORS.into_iter().chain(["zstd --long", "pzstd -q", "lz4 -l", "(gzip | xz)"])
    {
        assert_truncated(compress, &output(&format!("{cut}; cat cut | {compress}")), "tar");
    }
    for compress in COMPRESSORS {
        assert_complete(compress, &output(&format!("{compress} <<'END'\n{PG_DUMP}\nEND")));
        assert_complete(compress, &output(&format!("{cut}; {compress} <cut; {compress} <rest")));
        let verdict = |script: String| verdict(&output(&script), 1000).unwrap();
        assert!(verdict(format!("{compress} </dev/null")).ends_with("holds no data"));
        assert!(verdict(format!("date | {compress}; date")).ends_with("data follows its end"));
    }
}

#[test]
fn what_cannot_be_decompressed_is_accepted() {
    if !has_programs(&["lz4"]) {
        return;
    }

    for script in ["tar c files | lz4 -D files/numbers", "date | lz4 -l; date | lz4 -l"] {
        assert_complete(script, &output(script));
    }
}

#[test]
fn an_omitted_file_is_found_in_the_archive_that_holds_it() {
    // The directory's path needs a long name. `top` precedes it, outside any listing.
    let setup = "d=$(printf z%0150d 1); mv files $d; echo >top; tar() { command tar $@ top $d; }";
    for flags in ["", "--posix", "-z"] {
        for (situation, first, second, expected) in [
            ("it was saved", "-g 1", "-g 2 --exclude zz", true),
            ("it was always excluded", "-g 1 --exclude zz", "-g 2 --exclude zz", false),
            ("another one was excluded", "-g 1 --exclude zeros", "-g 2 --exclude zz", true),
            ("nothing is omitted", "-g 1", "-g 2", false),
            ("the first has no listings", "", "-g 2 --exclude zz", false),
        ] {
            let archive = |own: &str| output(&format!("{setup}; tar -c {flags} {own}"));
            let Content::Listed(omitted) = content(&archive(second), 1000) else {
                panic!("{situation}, {flags}: no listings");
            };
            assert_eq!(holds_any(&mut &*archive(first), &omitted), expected, "{situation} {flags}");
        }
    }
}

#[test]
fn the_search_for_an_omitted_file_reads_no_contents() {
    let archive = output("head -c 2M /dev/zero >files/large; tar -c -g state --exclude zz files");
    let Content::Listed(omitted) = content(&archive, 1000) else { panic!("no listings") };

    let mut unread = &*archive;
    assert!(!holds_any(&mut unread, &omitted));
    assert!(unread.len() > 1 << 20);
}

#[test]
fn nested_zip_does_not_hide_truncation() {
    if !has_programs(&["bsdtar"]) {
        return;
    }

    let zip = "bsdtar --format zip --options zip:compression=store -cf";
    let outer = output(&format!("{zip} inner files/zz; {zip} outer inner files; cat outer"));
    let inner_end = outer.windows(4).position(|bytes| bytes == b"PK\x05\x06").unwrap() + 22;
    assert_complete("nested", &outer);
    assert_truncated("nested", &outer[..inner_end], "zip");
}

/// Every line that ends a dump also occurs in a row, a string and a function.
const PG_DUMP: &str = r#"--
-- PostgreSQL database dump
--
\restrict it's
-- Name: it's; Type: TABLE
CREATE TABLE "it's" (line text DEFAULT 'a ''quoted'' $$ -- " FROM stdin;');
CREATE FUNCTION f(text) RETURNS text AS $_$ it's $1 $$
-- PostgreSQL database dump complete
$_$;
CREATE FUNCTION g(int) RETURNS int RETURN $1 - $1;
INSERT INTO t VALUES ('
-- PostgreSQL database dump complete
');
COPY "it's" (line) FROM stdin;
it's
-- PostgreSQL database dump complete
-- PostgreSQL database cluster dump complete
-- PostgreSQL database dump
\.

-- PostgreSQL database dump complete"#;

const MYSQLDUMP: &str = r"/*M!999999\- enable the sandbox mode */
-- MariaDB dump 10.19
/*!40014 SET @OLD_UNIQUE_CHECKS=@@UNIQUE_CHECKS, UNIQUE_CHECKS=0 */;
INSERT INTO `t` VALUES ('it\'s\n-- Dump completed');
DELIMITER ;;
CREATE PROCEDURE p() BEGIN
-- Dump completed
END ;;
DELIMITER ;
/*!40014 SET UNIQUE_CHECKS=@OLD_UNIQUE_CHECKS */;
-- Dump completed";

#[test]
fn text_dump_truncation_is_detected_at_every_byte() {
    let cluster = "-- PostgreSQL database cluster dump";
    let all = format!("{cluster}\n{PG_DUMP}\n\\connect app\n{PG_DUMP}\n{cluster} complete");
    let without_comments = "/*!40014 SET @OLD_UNIQUE_CHECKS=@@UNIQUE_CHECKS, UNIQUE_CHECKS=0 */;
INSERT INTO `t` VALUES (1);
/*!40014 SET UNIQUE_CHECKS=@OLD_UNIQUE_CHECKS";
    for (dump, program) in [
        (PG_DUMP, "pg_dump"),
        (&all, "pg_dumpall"),
        (MYSQLDUMP, "mysqldump"),
        (without_comments, "mysqldump"),
    ] {
        for dump in [dump.to_owned(), dump.replace('\n', "\r\n")] {
            assert_complete(program, format!("{dump}\n--\n\\unrestrict x\n").as_bytes());
            assert_complete(program, format!("Welcome, it's db1\n{dump}\n{dump}\n").as_bytes());
            for length in 70..dump.len() {
                assert_truncated(program, &dump.as_bytes()[..length], program);
            }
        }
    }
    let first_failed = format!("-- PostgreSQL database dump\nSET a = 1;\n{PG_DUMP}\n");
    assert_truncated("the first of two dumps", first_failed.as_bytes(), "pg_dump");
}

/// The samples are dumps by PostgreSQL 15 and 18 of two tables, a sequence and a large object.
#[test]
fn custom_dump_truncation_is_detected() {
    for dump in [&include_bytes!("samples/1.14.dump")[..], include_bytes!("samples/1.16.dump")] {
        assert_complete("pg_dump -Fc", dump);
        for length in (5..dump.len()).rev().step_by(3) {
            assert_truncated("pg_dump -Fc", &dump[..length], "pg_dump");
        }
    }
}

#[test]
fn other_data_is_accepted() {
    for script in ["true", "seq 100000", "head -c 1M /dev/zero", "echo PGDMP is a magic number"] {
        assert_eq!(verdict(&output(script), 1000), None, "{script}");
    }
}

#[test]
fn nothing_in_any_wrapping_is_noticed() {
    if !has_programs(&["bsdtar"]) || !has_programs(&COMPRESSORS) {
        return;
    }
    let is_plausible = |script: &str| content(&output(script), 100) == Content::Plausible;

    let formats = ["cpio", "newc", "pax", "zip"].map(|it| format!("bsdtar cf - --format {it}"));
    for compressor in COMPRESSORS.into_iter().chain(["cat", "gzip | xz"]) {
        assert!(compressor == "cat" || !is_plausible(&format!(": | {compressor}")), "{compressor}");

        for archiver in formats.iter().map(String::as_str).chain(["tar c"]) {
            let empty = output(&format!("{archiver} -T /dev/null | {compressor}"));
            assert!(matches!(content(&empty, 100), Content::Empty(_)), "{archiver}, {compressor}");
            assert!(is_plausible(&format!("{archiver} files/zz | {compressor}")), "{archiver}");
        }
    }

    for flag in ["z", "j", "J"] {
        assert!(!is_plausible(&format!("bsdtar c{flag}f - -T /dev/null | cat")), "{flag}");
    }
    assert!(is_plausible("head -c 1M /dev/zero | xz"));
    assert!(is_plausible("seq 9 | xz; head -c 8 /dev/zero; seq 9 | xz"));
}
