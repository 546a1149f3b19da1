//! Tests the syntax of strategy files and of a backup node's `strategy` file.

use keepfs::backup::strategy::{Fault, Strategy, check_strategy, parse_tasks};

const CLEAN: &str = "path = /srv/my app\nexclude = *.tmp\nperiod = 1d at 02:00\nverify = yes\n";

fn parse_file(text: &[u8]) -> Result<Strategy, Fault> {
    check_strategy("s", text)?;
    Ok(parse_tasks(b"s", &|_| Some(text.to_vec())).remove(0)?.strategy)
}

fn parse_node(text: &[u8]) -> Result<Strategy, Fault> {
    let mut tasks = parse_tasks(text, &|_| None);
    assert_eq!(tasks.len(), 1, "{tasks:?}");
    Ok(tasks.remove(0)?.strategy)
}

#[test]
fn both_kinds_of_file_take_the_same_spellings() {
    let clean = parse_file(CLEAN.as_bytes()).unwrap();
    let row = "path='/srv/my app' exclude=*.tmp period=\"1d at 02:00\" verify=yes";
    for text in [
        CLEAN.to_owned(),
        CLEAN.replace('\n', "\r\n"),
        CLEAN.replace('\n', "\r"),
        format!("\u{feff}# nightly\n{CLEAN}"),
        format!("\u{feff}{CLEAN}"),
        CLEAN.replace(" = ", "\t=\t").replace('\n', "\t\n\t"),
        CLEAN.replace("= ", "= '").replace('\n', "'\n"),
        CLEAN.replace("= ", "=\"").replace('\n', "\" # it's \"so\"\n"),
        CLEAN.replace('\n', " # don't\n"),
        CLEAN.replace('\n', "  #note\n"),
        CLEAN.replace("path", "Path").replace("verify = yes", "VERIFY = True"),
        row.to_owned(),
    ] {
        assert_eq!(parse_file(text.as_bytes()).as_ref(), Ok(&clean), "{text:?}");
        assert_eq!(parse_node(text.as_bytes()).as_ref(), Ok(&clean), "{text:?}");
    }
    for text in [
        format!("\u{feff}Auto\t{row} # don't\r\n"),
        format!("auto\n{CLEAN}"),
        "auto PATH = \"/srv/my app\" period = 1d at 02:00 'exclude=*.tmp' verify=on".to_owned(),
    ] {
        assert_eq!(parse_node(text.as_bytes()).as_ref(), Ok(&clean), "{text:?}");
    }
    assert_eq!(parse_file(&[b"# caf\xe9\n", CLEAN.as_bytes()].concat()), Ok(clean));
    assert_eq!(parse_node(b"auto keep=all").unwrap().keep, None);
}

#[test]
fn a_command_reaches_the_shell_as_it_was_written() {
    let command = |text: String| parse_file(text.as_bytes()).unwrap().command.unwrap();
    for written in [
        r#""/opt/my app/dump" --to "a b""#,
        r#"'/opt/my app/dump' 'a b'"#,
        r#""$BIN"/dump "$DB""#,
        r"echo 'a # b' ${x# y} \; c\ d # the shell's comment",
        "tar c  /srv exclude=x",
    ] {
        assert_eq!(command(format!("command = {written}")), written);
    }
    for inner in ["pg_dump app # all", r#"pg_dump "$DB""#, r#"cat /a/"$B""#, r#"echo \"a\""#] {
        assert_eq!(command(format!("command = \"{inner}\"")), inner);
        assert_eq!(command(format!("command = '{inner}' # nightly")), inner);
    }
    let in_row =
        |text: &str| parse_node(format!("full {text}").as_bytes()).map(|it| it.command.unwrap());
    assert_eq!(in_row(r#"command="echo \$A" period=1d"#).unwrap(), "echo $A");
    assert_eq!(in_row(r#"period=1d command=dd  if="$A" | gzip"#).unwrap(), r#"dd  if="$A" | gzip"#);
    assert!(in_row("command=tar c /srv exclude=x").unwrap_err().why.contains("in quotes"));
}

#[test]
fn a_hash_may_be_part_of_a_name() {
    for name in ["a#b", "Track #1", "#*#"] {
        let strategy = parse_file(format!("path = /a\nexclude = {name}").as_bytes()).unwrap();
        assert_eq!(strategy.exclude, [name]);
    }
    assert_eq!(parse_file(b"path = /a\nexclude = 'a # b'").unwrap().exclude, ["a # b"]);
}

#[test]
fn an_error_names_its_cause_briefly() {
    let wide = |bom: &[u8], each: fn(u16) -> [u8; 2]| -> Vec<u8> {
        bom.iter().copied().chain(CLEAN.encode_utf16().flat_map(each)).collect()
    };
    for (text, line, cause) in [
        (wide(b"\xff\xfe", u16::to_le_bytes), 1, "UTF-8"),
        (wide(b"\xfe\xff", u16::to_be_bytes), 1, "UTF-8"),
        (wide(b"", u16::to_le_bytes), 1, "UTF-8"),
        (b"\r\npath = /caf\xe9".to_vec(), 2, "UTF-8"),
        (b"path = /a\rpth = /b".to_vec(), 2, "no key \"pth\""),
        (b"path = /a\0".to_vec(), 1, "NUL"),
        (vec![b'#'; (1 << 20) + 1], 1, "1.0 MiB"),
        (format!("period = \x1b{}", "x ".repeat(20_000)).into_bytes(), 1, "not a duration"),
    ] {
        for fault in [parse_file(&text).unwrap_err(), parse_node(&text).unwrap_err()] {
            assert!(fault.line == line && fault.why.contains(cause), "{cause}: {fault}");
            assert!(fault.why.len() < 1000 && !fault.why.contains(char::is_control), "{fault}");
        }
    }
    assert!(parse_node(b"full path=/a /b").unwrap_err().why.contains("in quotes"));
    assert!(parse_node(b"full period=1d pth=/a").unwrap_err().why.contains("no key \"pth\""));
    assert!(
        parse_node("stream\n".repeat(1001).as_bytes()).unwrap_err().why.contains("at most 1000")
    );
}
