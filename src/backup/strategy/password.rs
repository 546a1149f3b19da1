//! Recognizes the usual ways of writing a password into a command.

use super::task::Task;

/// The ends of the names of variables and options that take a secret.
const NAMES: [&str; 6] = ["password", "_pwd", "passphrase", "secret", "secret_access_key", "token"];

impl Task {
    /// Returns a warning if a command seems to hold a password. Reports and manifests, which every
    /// user can read, quote commands.
    pub(crate) fn password_warning(&self) -> Option<&'static str> {
        let it = &self.strategy;
        let commands = [&it.command, &it.before, &it.after, &it.failed, &it.check, &it.notify];

        commands.into_iter().flatten().any(|command| has_password(command)).then_some(
            "a command seems to hold a password, and every user can read commands: change the \
             password, and read it from a file",
        )
    }
}

fn has_password(command: &str) -> bool {
    let is_literal = |value: &str| {
        let value = value.trim_matches(['"', '\'']);
        !value.is_empty() && !value.starts_with(['$', '`'])
    };

    command.split(['|', ';', '&']).any(|part| {
        let is_mysql = part.contains("mysqldump") || part.contains("mariadb-dump");
        part.split_whitespace().any(|word| {
            let of_mysql = word.strip_prefix("-p").filter(|_| is_mysql);
            assigned(word).or(in_url(word)).or(of_mysql).is_some_and(is_literal)
        })
    })
}

fn assigned(word: &str) -> Option<&str> {
    let (name, value) = word.split_once('=')?;
    NAMES.iter().any(|end| name.to_lowercase().ends_with(end)).then_some(value)
}

fn in_url(word: &str) -> Option<&str> {
    let authority = word.split_once("://")?.1.split('/').next()?;
    Some(authority.split_once('@')?.0.split_once(':')?.1)
}

#[test]
fn only_a_literal_password_counts() {
    for (command, expected) in [
        ("PGPASSWORD='word' pg_dump app", true),
        ("pg_dump postgres://app:word@db/app", true),
        ("mysqldump -uroot -pword app", true),
        ("mongodump --password=word", true),
        ("PGPASSWORD=\"$(cat /etc/word)\" pg_dump -p5432 postgres://app@db:5432/app", false),
        ("mysqldump -P3306 app | pigz -p4", false),
        ("rsync --password-file=/etc/word a b", false),
    ] {
        assert_eq!(has_password(command), expected, "{command}");
    }
}
