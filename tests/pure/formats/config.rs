//! Tests the configuration: precedence of sources, validation, and the generated sample file.

use keepfs::config::{Config, Flags, Span, sample};
use std::path::Path;

fn load(file: Option<&Path>, environment: &[(&str, &str)], flags: Flags) -> Result<Config, String> {
    let variables = environment.iter().map(|(k, v)| (k.to_string(), v.to_string()));
    Config::load(file, variables, flags).map_err(|error| error.to_string())
}

fn from_text(text: impl AsRef<[u8]>) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keepfs.toml");
    std::fs::write(&path, text).unwrap();
    load(Some(&path), &[], Flags::default())
}

/// Returns the sample's `#name = value` lines that `keep` selects, uncommented. Prose lines start
/// with `# ` and are skipped.
fn uncommented(keep: impl Fn(&str) -> bool) -> String {
    let mut text = String::new();
    for line in sample().lines() {
        match line.strip_prefix('#') {
            Some(setting) if setting.contains(" = ") && !setting.starts_with(' ') => {
                if keep(setting) {
                    text.push_str(setting);
                    text.push('\n');
                }
            }
            _ => assert!(line.is_empty() || line.starts_with('#'), "{line}"),
        }
    }
    text
}

#[test]
fn the_unedited_sample_gives_the_defaults() {
    assert_eq!(from_text(sample()).unwrap(), Config::default());
}

#[test]
fn uncommenting_the_sample_gives_the_defaults_except_for_examples() {
    let sample = sample();
    let is_example = |line: &str| sample.contains(&format!("# Example value:\n#{line}\n"));
    let defaults = uncommented(|line| !is_example(line));
    assert!(defaults.lines().count() >= 9, "{defaults}");
    assert_eq!(from_text(&defaults).unwrap(), Config::default());
    let examples = uncommented(|line| is_example(line) && !line.starts_with("join"));
    let config = from_text(&examples).expect("the example values are valid together");
    assert_eq!(config.bootstrap.len(), 3);
}

#[test]
fn the_sample_labels_a_value_as_the_default_only_if_it_is_one() {
    let sample = sample();
    for entry in sample.split("\n\n").skip(1) {
        let lines: Vec<&str> = entry.lines().collect();
        let [.., label, setting] = lines[..] else { panic!("no label and value: {entry}") };
        let is_default = from_text(&setting[1..]) == Ok(Config::default());
        assert_eq!(label, if is_default { "# Default value:" } else { "# Example value:" });
    }
}

#[test]
fn every_setting_appears_in_the_sample() {
    let text = uncommented(|_| true);
    let table = toml::Table::try_from(Config::default()).unwrap();
    for name in table.keys() {
        assert!(text.lines().any(|line| line.starts_with(&format!("{name} = "))), "{name}");
    }
}

#[test]
fn a_flag_beats_the_environment_which_beats_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keepfs.toml");
    std::fs::write(&path, "op_timeout = \"5s\"\nname = \"file\"\nmax_inodes = 5000\n").unwrap();
    let environment = [("KEEPFS_OP_TIMEOUT", "6s"), ("KEEPFS_NAME", "env"), ("KEEPFS_TOKEN", "7")];
    let config = load(Some(&path), &environment, Flags::default().set("name", Some("flag")));
    let config = config.unwrap();
    assert_eq!(config.name.as_deref(), Some("flag"));
    assert_eq!(config.op_timeout, Span::secs(6));
    assert_eq!(config.max_inodes, 5000);
}

#[test]
fn lists_numbers_and_switches_are_read_from_the_environment() {
    let environment = [
        ("KEEPFS_JOIN", "h1:1,h2:2"),
        ("KEEPFS_MAX_INODES", "2000"),
        ("KEEPFS_ALLOW_OTHER", "false"),
    ];
    let config = load(None, &environment, Flags::default()).unwrap();
    assert_eq!(config.join, ["h1:1", "h2:2"]);
    assert_eq!((config.max_inodes, config.allow_other), (2000, Some(false)));
    let error = load(None, &[("KEEPFS_MAX_INODES", "many")], Flags::default()).unwrap_err();
    assert_eq!(error, "KEEPFS_MAX_INODES=many is not a whole number");
}

#[test]
fn invalid_settings_are_reported_with_the_violated_constraint() {
    let cases = [
        (
            "session_timeout = \"1s\"",
            "session_timeout (1s) must be at least 4 times election_timeout (500ms)",
        ),
        (
            "op_timeout = \"1s\"\nelection_timeout = \"1s\"",
            "op_timeout (1s) must be at least 2 times election_timeout (1s)",
        ),
        ("heartbeat = \"1ms\"", "heartbeat (1ms) must be between 10ms and 10s"),
        ("max_file_size = \"17MiB\"", "max_file_size (17MiB) must be between 4KiB and 16MiB"),
        (
            "max_tree_size = \"64KiB\"",
            "max_tree_size (64KiB) must be at least max_file_size (1MiB)",
        ),
        (
            "name = \"a/b\"",
            "\"a/b\" cannot name a replica: use 1 to 64 letters, digits, dots, dashes, underscores",
        ),
        ("listen = \"7411\"", "\"7411\" is not HOST:PORT"),
        (
            "name = \"a\"\nbootstrap = [\"b=h:1\"]",
            "bootstrap must name this replica too: add a=HOST:PORT to it",
        ),
        (
            "name = \"a\"\nlisten = \"h:2\"\nbootstrap = [\"a=h:1\"]",
            "listen (h:2) must be what bootstrap gives for a (h:1)",
        ),
        ("bootstrap = [\"a=h:1\", \"b=h:1\"]", "bootstrap: b=h:1 repeats a name or an address"),
        (
            "join = [\"h:1\"]\nbootstrap = [\"a=h:1\"]",
            "bootstrap creates a cluster and join enters an existing one: give only one of them",
        ),
    ];
    for (text, expected) in cases {
        assert_eq!(from_text(text).unwrap_err(), expected);
    }
}

#[test]
fn an_error_in_the_file_names_file_and_line() {
    for text in ["name = \"a\"\nop_timeut = \"5s\"\n", "name = \"a\"\nop_timeout = \"5\"\n"] {
        let error = from_text(text).unwrap_err();
        assert!(error.contains("keepfs.toml") && error.contains("line 2"), "{error}");
    }
}

#[test]
fn a_slow_heartbeat_gets_the_first_release_s_election_timeout() {
    let election_timeout = |text| from_text(text).map(|config| config.election_timeout);
    assert_eq!(election_timeout("heartbeat = \"125ms\""), Ok(Span::millis(500)));
    assert_eq!(election_timeout("heartbeat = \"250ms\""), Ok(Span::secs(1)));
    assert!(election_timeout("heartbeat = \"250ms\"\nelection_timeout = \"500ms\"").is_err());
}

#[test]
fn every_error_is_reported_once() {
    let text = "heartbeat = \"1h\"\nscrub = 5\nnmae = \"a\"\ngrace = one day\nlog = \"warning\"\n\
                data = \"~/keepfs\"\njoin = [\"http://h:1\"]\nmax_file_size = \"100MB\"\n";
    let error = from_text(text).unwrap_err();
    for part in [
        "heartbeat (1h)",
        "line 2: scrub: \"5\" is not a duration",
        "line 3: there is no setting nmae",
        "line 4: ",
        "\"warning\" is not a log level",
        "~ and $VARIABLE",
        "no URL",
        "max_file_size (100000000)",
    ] {
        assert_eq!(error.matches(part).count(), 1, "{part}: {error}");
    }
    assert!(!error.contains("election_timeout"), "a follow-up error was reported: {error}");
    let error = from_text("name = a\nbootstrap = [\"a=h:1\"]").unwrap_err();
    assert!(error.contains("line 1") && !error.contains("bootstrap"), "{error}");
}

#[test]
fn a_log_filter_has_known_levels() {
    let filter = |text: &str| load(None, &[("KEEPFS_LOG", text)], Flags::default());
    for good in ["WARN", "off", "info, raft=debug", "keepfs::mount", "raft", "info/lock", ""] {
        assert_eq!(filter(good).unwrap().log, good);
    }
    for wrong in ["warning", "inof", "3", "info,raft=verbose", "info debug"] {
        assert!(filter(wrong).unwrap_err().contains("is not a log level"), "{wrong}");
    }
}

#[test]
fn no_error_shows_a_secret() {
    let (key, password) =
        ("0123456789abcdef".repeat(4), "wJalrXUtnFEMI/K7MDENG/bPxRfiCYSECRETVALUE");
    for text in [
        format!("key = \"{key}\""),
        format!("key = {key}"),
        format!("key = \"{key}"),
        format!("key = [\"{key}\"]"),
        format!("{key} = 1"),
        format!("listen = \"keepfs-token-{key}\""),
        format!("bucket_credentials = \"{password}\""),
        format!("aws_secret_access_key = \"{password}\""),
        format!("join = [\"https://me:{password}@host:1\"]"),
    ] {
        let error = from_text(&text).unwrap_err();
        assert!(!error.contains(&key[..20]) && !error.contains("SECRETVALUE"), "{error}");
    }
}

#[test]
fn the_file_is_read_as_editors_save_it_and_has_a_limit() {
    let config =
        from_text("\u{feff}grace = '1 week'\r\nmax_file_size = 8192\rjoin = 'a:1, b:2'\r\n");
    let config = config.unwrap();
    assert_eq!((config.grace, config.max_file_size.0), (Span::secs(7 * 86_400), 8192));
    assert_eq!(config.join, ["a:1", "b:2"]);
    let wide = from_text(b"\xff\xfen\0a\0m\0e\0").unwrap_err();
    assert!(wide.contains("keepfs.toml") && wide.contains("line 1 is not UTF-8"), "{wide}");
    let error = load(Some(Path::new("/dev/zero")), &[], Flags::default()).unwrap_err();
    assert!(error.contains("the limit is 1.0 MiB"), "{error}");
    assert!(from_text("nonsense\n".repeat(1000)).unwrap_err().len() < 10_000);
}
