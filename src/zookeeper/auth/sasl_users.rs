//! The file of SASL users: one `USER=PASSWORD` on each line.

use crate::error::Error;
use crate::limits::SETTINGS_BYTES_MAX;
use crate::util::{input, secret_file};
use std::collections::BTreeMap;
use std::path::Path;

/// The passwords by user name.
pub(super) struct SaslUsers(BTreeMap<String, String>);

impl SaslUsers {
    /// Reads the file, which only its owner and its group may read.
    pub fn read(path: &Path) -> Result<SaslUsers, Error> {
        let read = || {
            if secret_file::is_exposed(&path.metadata().map_err(|error| error.to_string())?) {
                return Err("other users can read or write the file: run chmod 600 on it".into());
            }
            let text = input::read_text(path, SETTINGS_BYTES_MAX);
            SaslUsers::parse(&text.map_err(|error| error.to_string())?)
        };
        read().map_err(|reason| {
            Error::Configuration(format!("zookeeper_sasl_users {}: {reason}", path.display()))
        })
    }

    /// Parses the file's text. An error does not quote the line, which may hold a password.
    pub fn parse(text: &str) -> Result<SaslUsers, String> {
        let mut users = BTreeMap::new();
        for (line, number) in input::lines(text).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (user, password) = line
                .split_once('=')
                .filter(|(user, password)| !user.is_empty() && !password.is_empty())
                .ok_or_else(|| format!("line {number} is not USER=PASSWORD"))?;

            let (user, password) = (user.trim(), password.trim());
            if is_quoted(user) || is_quoted(password) || is_quoted(line) {
                return Err(format!(
                    "line {number} has quotes, as in a JAAS file: write \
                     user_NAME=\"PASSWORD\"; as NAME=PASSWORD"
                ));
            }
            if users.insert(user.to_owned(), password.to_owned()).is_some() {
                return Err(format!("line {number} repeats a user"));
            }
        }
        Ok(SaslUsers(users))
    }

    pub fn password(&self, user: &str) -> Option<&str> {
        self.0.get(user).map(String::as_str)
    }
}

/// Returns whether the text starts with a string in quotes. A password may have other quotes.
fn is_quoted(text: &str) -> bool {
    let is_end = |rest: &str| rest.is_empty() || rest.starts_with([';', ',', '/', '#', ' ', '\t']);

    [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')].into_iter().any(|(open, close)| {
        text.strip_prefix(open).is_some_and(|rest| rest.split(close).skip(1).any(is_end))
    })
}
