//! Tests of realistic and malformed user input: strategies, host names, node names and tokens.

use crate::support::can_mount;
use crate::support::cluster::Cluster;
use crate::system::backup::fixture::BackupFixture;

/// Starts one replica. `$s.good` is a valid strategy, and `$s.bad` has an error in line 2.
fn start() -> BackupFixture {
    let runs = BackupFixture::on(Cluster::start(1));
    runs.sh(r#"printf 'path = %s\nkeep = daily 7\n' $s > $s.good
        printf 'path = %s\nperiod = 1d at 25:00\nkeep = last 1\n' $s > $s.bad"#);
    runs
}

const FILE: &str = "f=$a/backup/strategy/nightly";

fn save_good(runs: &BackupFixture) {
    runs.sh(&format!("{FILE}; cat $s.good > $f; echo nightly > $a$n/strategy"));
    runs.until("grep '^state = waiting' $a$n/status && $k backup check --at $a");
}

/// B12: an invalid in-place save keeps the old text. An invalid replacement file fails the node.
#[test]
fn a_save_with_an_error_leaves_the_old_text_or_fails_the_node() {
    if !can_mount() {
        return;
    }
    let runs = start();
    let by_line = r#"while read -r line; do echo "$line" || true; done < $s.bad"#;
    for save in [
        "cp $s.bad $f".to_owned(),
        format!("{by_line} > $f"),
        "{ echo nonsense || true; echo kind = full; } > $f".to_owned(),
        // Editors that keep the inode combine `ftruncate` and `write`, in either order.
        r#"perl -e 'open F, "+<", shift; truncate F, 0; syswrite F, "nonsense\n"' $f"#.to_owned(),
        r#"perl -e 'open F, "+<", shift; syswrite F, "nonsense\n"; truncate F, 9' $f"#.to_owned(),
    ] {
        save_good(&runs);
        runs.try_sh(&format!("{FILE}; {save}"));
        runs.sh(&format!("{FILE}; cmp $f $s.good # after {save}"));
        runs.fails("$k backup check --at $a", "/backup/strategy/nightly, line ");
    }
    for save in [
        "install $s.bad $f".to_owned(),
        "cp $s.bad $s.moved; mv $s.moved $f".to_owned(),
        "cp $s.bad $a/moved; mv $a/moved $f".to_owned(),
        format!("rm $f; {by_line} > $f"),
        r#": > $f; while read -r line; do echo "$line" >> $f || true; done < $s.bad"#.to_owned(),
    ] {
        save_good(&runs);
        runs.try_sh(&format!("{FILE}; {save}"));
        runs.until(&format!(
            "grep -x 'state = failed' $a$n/status && grep 'nightly, line 2: period' $a$n/status # {save}"
        ));
    }
    save_good(&runs);
    runs.fails(&format!("{FILE}; echo \"path = $s, /etc\" > $f"), "Invalid argument");
    runs.fails("$k backup check --at $a", "path takes one value");

    // Replacing the file also corrects it, and removing an invalid file clears its error.
    runs.sh(&format!("{FILE}; cp $s.good $a/moved; mv $a/moved $f"));
    runs.fails(&format!("{FILE}; cp $s.bad $f.new"), "Invalid argument");
    runs.sh(&format!("{FILE}; rm $f.new"));
    runs.until("grep '^state = waiting' $a$n/status && $k backup check --at $a");

    runs.try_sh(
        "printf 'full path=/a\\nfull path=/b period=25:00\\nfull path=/c\\n' > $a$n/strategy",
    );
    assert_eq!(runs.sh("cat $a$n/strategy"), "nightly");
    runs.fails("echo 'full period=25:00' >> $a$n/strategy", "Invalid argument");
    runs.until("grep '^problem = strategy, line 2: period' $a$n/status");
}

/// B12: a `host` file must name a replica. A BOM, comments, quotes and upper case are accepted.
#[test]
fn a_host_that_is_not_a_replica_fails_the_node() {
    if !can_mount() {
        return;
    }
    let runs = start();
    save_good(&runs);
    for (wrong, right) in [("b", r"\xef\xbb\xbfA # since May\r\n"), ("", "\"a\"")] {
        runs.sh(&format!("echo {wrong} > $a$n/host"));
        runs.until("grep -x 'state = failed' $a$n/status && grep '^web: host, ' $a/backup/alarms");
        runs.fails("$k backup check --at $a", "/backup/node/web/host, line 1: ");
        runs.sh(&format!("printf '{right}' > $a$n/host"));
        runs.until("grep '^state = waiting' $a$n/status && test ! -s $a/backup/alarms");
    }
}

#[test]
fn control_characters_in_names_are_escaped() {
    if !can_mount() {
        return;
    }
    let runs = start();
    let output = runs.sh(
        r#"name=$'x\e[31m\rFORGED\nFORGED'; node=$a/backup/node/$name
        mkdir $a/d "$node"; : > "$a/d/$name"; echo data > "$node/backup"
        echo $'full command="echo \e[31m >&2; false"' > "$node/strategy"
        $k backup run "$name" --at $a 2>&1 && exit 1
        echo $'full \e[31m' 2>/dev/null >> "$node/strategy" && exit 1
        until grep -q FORGED $a/backup/alarms && grep -q FORGED $a/backup/matrix; do sleep 0.1; done
        $k ls $a/d; $k cat "$a/$name" 2>&1 && exit 1
        $k watch --initial $a/d > $s.seen & until test -s $s.seen; do sleep 0.1; done; kill $!
        for verb in list status matrix check; do $k backup $verb --at $a || true; done
        cat $s.seen "$node"/{status,run} $a/.keepfs/status $a/backup/{alarms,matrix,strategy/.errors}"#,
    );
    for text in [output, runs.cluster.replicas[0].current_log()] {
        assert!(text.contains(r"x\033[31m\rFORGED\nFORGED"), "{text}");
        assert!(!text.contains(['\x1b', '\r']) && !text.contains("\nFORGED"), "{text}");
    }
}

#[test]
fn inputs_have_limits_and_pasted_tokens_work() {
    if !can_mount() {
        return;
    }
    let runs = start();
    save_good(&runs);
    runs.fails("$k put $a/f < /dev/zero", "the limit is 16.0 MiB");
    runs.fails("head -c 20000 /dev/zero > $s.long; cp $s.long $a$n/run", "File too large");
    runs.fails(
        &format!("{FILE}; seq -f '# comment %g' 150000 > $s.long; cp $s.long $f"),
        "Invalid",
    );
    runs.sh(&format!("{FILE}; cmp $f $s.good"));
    runs.fails(
        "$k key > $s.key; head -c 1M /dev/zero >> $s.key; $k key rotate begin $s.key",
        "64.0 KiB",
    );
    runs.sh(
        r"$k key > $s.key; sed -i '1s/^/\xef\xbb\xbf/; s/$/\r/' $s.key; $k key rotate begin $s.key",
    );
    runs.sh(r#"token=$($k token --at $a --role mount --ttl '1 hour')
        $k ls --cluster $'\xef\xbb\xbf'" $token " --state $s.state --name pasted / | grep -x backup
        $k ls --cluster "'$token'" --state $s.state / 2> $s.error && exit 1
        grep 'invalid or incomplete token' $s.error"#);
    runs.sh("$k lock --timeout 1m30s --grace 500ms $a/lck true
        mkdir $a/e; $k role $a/e ephemeral --lease 5m; $k role $a/e | grep -- '--lease 300'");
}

#[test]
fn all_switches_take_the_same_words() {
    let switches = keepfs::backup::strategy::KEYS.iter().filter(|key| key.example == "yes");
    assert_eq!(switches.clone().count(), 3);

    for key in switches {
        let takes = |word: &str| {
            let text = format!("{} = {word}", key.name);
            keepfs::backup::strategy::check_strategy("x", text.as_bytes()).is_ok()
        };
        assert!(["yes", "No", "TRUE", "false", "on", "off", "1", "0"].into_iter().all(takes));
        assert!(!["2", "y", "1d"].into_iter().any(takes));
    }
}
