//! Finds the `-D` options of ZooKeeper's JVM: on its command line, or in the shell scripts that
//! its start scripts read.
//!
//! The scripts are not run. One whose effect on the options only a shell could tell is refused.

use super::properties::{Properties, Property};
use super::scripts::{self, Assignment, Statement};
use crate::error::Error;
use crate::util::{escape, input};
use crate::zookeeper::import::Progress;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

/// The largest script, in bytes.
const SCRIPT_BYTES_MAX: u64 = 64 << 10;
/// The scripts beside `zoo.cfg`, in the order in which they are read. The first is Debian's.
const SCRIPTS: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];
/// The variables whose options reach the server, in their order on its command line.
const VARIABLES: [&str; 3] = ["JAVA_OPTS", "SERVER_JVMFLAGS", "JVMFLAGS"];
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

/// The options in each of [`VARIABLES`].
type Values = [Properties; VARIABLES.len()];

/// Adds the options of `arguments`, or else of the scripts beside `zoo_cfg`, to its `properties`.
pub(super) fn add_to(
    properties: &mut Properties,
    zoo_cfg: &Path,
    arguments: Option<&[String]>,
    progress: &dyn Progress,
) -> Result<(), Error> {
    let found = match arguments {
        Some(arguments) => {
            arguments.iter().filter_map(|it| parse_option(it, "the JVM's command line")).collect()
        }
        None => read_scripts(zoo_cfg, progress)?,
    };
    let mut options = Properties::default();
    found.into_iter().for_each(|option| options.set(option));

    // `zoo.cfg` overrides the options that have the prefix. It cannot set the others.
    for option in options.take_all("") {
        if UNPREFIXED.contains(&option.key.as_str()) || properties.get(&option.key).is_none() {
            progress.begin(&option.message("is read as a JVM option"), 0);
            properties.set(option);
        }
    }
    Ok(())
}

/// Splits the options that an operator has typed or pasted.
pub(crate) fn split(text: &str) -> Result<Vec<String>, Error> {
    let is_list = |words: &Vec<String>| {
        words.first().is_none_or(|it| it.starts_with('-'))
            && !words.iter().any(|it| it.starts_with(['$', '@']))
    };

    shell_words::split(input::pasted(text)).ok().filter(is_list).ok_or_else(|| {
        let form = "'-Xmx1g -Djute.maxbuffer=5000000', with no variable, file or open quote";
        Error::Configuration(format!("--jvm-options takes the options themselves, as in {form}"))
    })
}

fn read_scripts(zoo_cfg: &Path, progress: &dyn Progress) -> Result<Vec<Property>, Error> {
    let mut values = Values::default();
    for path in SCRIPTS.map(|name| zoo_cfg.with_file_name(name)) {
        read_script(&path, &mut values, progress).map_err(|problem| {
            Error::Configuration(escape::message(format!(
                "{}: {problem}; give the server's options, as `ps` shows them, with \
                 --jvm-options '-DNAME=VALUE ...'",
                path.display()
            )))
        })?;
    }

    let unseen = "JVM options in a service unit or a container, such as jute.maxbuffer, are not \
                  seen; if there are any, give all options with --jvm-options";
    progress.begin(unseen, 0);
    Ok(values.iter().flat_map(Properties::all).collect())
}

fn read_script(path: &Path, values: &mut Values, progress: &dyn Progress) -> Result<(), String> {
    let bytes = match File::open(path).and_then(|file| input::read(file, SCRIPT_BYTES_MAX)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        read => read.map_err(|error| error.to_string())?,
    };
    if bytes.contains(&0) {
        return Err("this is not UTF-8 text".into());
    }

    // A comment may be in any encoding.
    for statement in scripts::statements(&String::from_utf8_lossy(&bytes)) {
        let origin = format!("{}:{}", path.display(), statement.number);
        let assignment = statement.assignment();
        let target = assignment.as_ref().and_then(|it| index_of(it.name));

        if let Some((assignment, index)) = assignment.as_ref().zip(target) {
            let value = evaluate(assignment, values, &origin).filter(|_| !statement.is_in_block);
            values[index] = value.ok_or_else(|| refusal(&statement, assignment.name))?;
        } else if let Some(name) = VARIABLES.iter().find(|name| statement.mentions(name))
            && !statement.only_exports()
        {
            return Err(refusal(&statement, name));
        } else if assignment.is_none_or(|it| it.name != "CLIENT_JVMFLAGS") {
            report_unread(&statement, &origin, progress);
        }
    }
    Ok(())
}

fn index_of(variable: &str) -> Option<usize> {
    VARIABLES.iter().position(|name| *name == variable)
}

/// Returns the options that an assignment leaves in its variable, or `None` if they are uncertain.
fn evaluate(assignment: &Assignment<'_>, values: &Values, origin: &str) -> Option<Properties> {
    let mut options = Properties::default();
    for word in assignment.value.split_whitespace() {
        let variable = word.strip_prefix('$').and_then(|it| index_of(it.trim_matches(['{', '}'])));

        match (variable, parse_option(word, origin)) {
            (Some(index), _) => values[index].all().into_iter().for_each(|it| options.set(it)),
            (_, Some(_)) if word.contains(['$', '\\', '"', '\'', '\u{fffd}']) => return None,
            (_, Some(option)) => options.set(option),
            (_, None) if may_hide_options(word) => return None,
            (_, None) => {}
        }
    }
    Some(options)
}

/// Returns whether this word can stand for options that matter. `-Xmx$HEAP` cannot.
fn may_hide_options(word: &str) -> bool {
    let Some((start, rest)) = word.split_once('$') else {
        return word.starts_with(['@', '#', '"', '\'', '\\']);
    };

    let is_named = start.starts_with("-X") || start.starts_with('-') && start.contains(['=', ':']);
    let is_open = rest.starts_with('{') && !rest.contains('}');
    !is_named || is_open || VARIABLES.iter().any(|name| rest.contains(name))
}

fn refusal(statement: &Statement, variable: &str) -> String {
    let cause = if statement.text.contains(['\r', '\u{feff}']) {
        "has a carriage return or a byte order mark, which a shell takes as text"
    } else if statement.is_in_block {
        "may not always run"
    } else {
        "is not a plain assignment of options"
    };
    format!("line {} {cause}, so keepfs cannot tell the value of {variable}", statement.number)
}

/// Warns about options in other variables and commands, and about further scripts.
fn report_unread(statement: &Statement, origin: &str, progress: &dyn Progress) {
    const ADVICE: &str = "give all options with --jvm-options";

    for word in statement.words.iter().flat_map(|word| word.split_whitespace()) {
        if let Some(option) = word.find("-D").and_then(|at| parse_option(&word[at..], origin)) {
            progress.warn(&option.message(format!("is ignored; if the server gets it, {ADVICE}")));
        }
    }
    if statement.reads_a_script() {
        let text = format!("{origin}: that script is not read; if it sets JVM options, {ADVICE}");
        progress.warn(&escape::message(text));
    }
}

/// Returns the option `-DKEY=VALUE` under the key that it has in `zoo.cfg`, if it matters.
fn parse_option(text: &str, origin: &str) -> Option<Property> {
    let text = text.strip_prefix("-D")?;
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let key = name.strip_prefix("zookeeper.").or(UNPREFIXED.contains(&name).then_some(name))?;
    if WITHOUT_EFFECT.iter().any(|prefix| key.starts_with(prefix)) {
        return None;
    }

    Some(Property { key: key.into(), value: value.into(), origin: origin.into() })
}
