//! Finds the `-D` options in the shell scripts that ZooKeeper's start scripts read.
//!
//! The scripts are not run. An option whose effect only a shell could tell is reported instead.

use super::properties::{Properties, Property};
use crate::limits::SETTINGS_BYTES_MAX;
use crate::util::{escape, input};
use crate::zookeeper::import::Progress;
use std::io::ErrorKind;
use std::path::Path;

/// The scripts beside `zoo.cfg`, in the order in which they are read. The first is Debian's.
const SCRIPTS: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];
/// The variables whose options reach the server.
const VARIABLES: [&str; 3] = ["JAVA_OPTS", "JVMFLAGS", "SERVER_JVMFLAGS"];
/// The options without the prefix `zookeeper.` that concern clients.
const UNPREFIXED: [&str; 7] = [
    "java.net.preferIPv4Stack",
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "java.security.krb5.realm",
    "jute.maxbuffer",
    "readonlymode.enabled",
    "znode.container.checkIntervalMs",
];
/// Prefixes of the keys that ZooKeeper reads only from `zoo.cfg`, or that only concern its log.
const WITHOUT_EFFECT: [&str; 14] = [
    "clientPort",
    "dataDir",
    "dataLogDir",
    "dynamicConfigFile",
    "log.",
    "maxClientCnxns",
    "maxSessionTimeout",
    "minSessionTimeout",
    "quorumListenOnAllIPs",
    "root.logger",
    "secureClientPort",
    "server.",
    "standaloneEnabled",
    "tickTime",
];

/// Adds the options of the scripts beside `zoo_cfg`, or else of `arguments`, to its `properties`.
pub(super) fn add_to(
    properties: &mut Properties,
    zoo_cfg: &Path,
    arguments: &[String],
    progress: &dyn Progress,
) {
    let mut options = Properties::default();
    for name in SCRIPTS.iter().filter(|_| arguments.is_empty()) {
        read_script(&zoo_cfg.with_file_name(name), progress)
            .into_iter()
            .for_each(|option| options.set(option));
    }
    for option in arguments.iter().filter_map(|it| parse_option(it, Path::new("the running JVM"))) {
        options.set(option);
    }

    // `zoo.cfg` overrides the options that have the prefix. It cannot set the others.
    for option in options.take_all("") {
        if UNPREFIXED.contains(&option.key.as_str()) || properties.get(&option.key).is_none() {
            progress.begin(&option.message("is read as a JVM option"), 0);
            properties.set(option);
        }
    }

    let unseen = "JVM options in a service unit or a container, such as jute.maxbuffer, are not \
                  seen; add them to a copy of zoo.cfg";
    progress.begin(unseen, 0);
}

fn read_script(path: &Path, progress: &dyn Progress) -> Vec<Property> {
    let skip = |reason: &dyn std::fmt::Display| {
        progress.warn(&escape::message(format!(
            "the JVM options in {} are ignored: {reason}; add them to a copy of zoo.cfg",
            path.display()
        )));
        Vec::new()
    };
    let text = match input::read_text(path, SETTINGS_BYTES_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
        Err(error) => return skip(&error),
    };
    let words = match shell_words::split(&text) {
        Ok(words) => words,
        Err(error) => return skip(&error),
    };

    let mut options = Vec::new();
    for word in &words {
        let assignment = word.split_once('=').filter(|_| !word.starts_with('-'));
        let (variable, value) = assignment.unwrap_or(("", word.as_str()));
        let variable = variable.trim_end_matches('+');
        if variable == "CLIENT_JVMFLAGS" {
            continue;
        }

        for option in value.split_whitespace().filter_map(|text| parse_option(text, path)) {
            if VARIABLES.contains(&variable) && !option.value.contains(['$', '`', '"', '\'']) {
                options.push(option);
            } else {
                progress.warn(&option.message(
                    "is ignored: only a shell can tell its effect; add it to a copy of zoo.cfg",
                ));
            }
        }
    }
    options
}

/// Returns the option `-DKEY=VALUE` under the key that it has in `zoo.cfg`, if it matters.
fn parse_option(text: &str, script: &Path) -> Option<Property> {
    let (name, value) = text.strip_prefix("-D")?.split_once('=')?;
    let key = name.strip_prefix("zookeeper.").or(UNPREFIXED.contains(&name).then_some(name))?;
    if WITHOUT_EFFECT.iter().any(|prefix| key.starts_with(prefix)) {
        return None;
    }

    Some(Property { key: key.into(), value: value.into(), origin: script.display().to_string() })
}
