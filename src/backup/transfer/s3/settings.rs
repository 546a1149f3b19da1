//! The S3 client's settings: `AWS_*` variables from the credentials file and the environment.
//!
//! No setting can change the destination, which is determined only by the bucket's URL.

use super::credentials_file::{self, Entry};
use crate::error::Error;
use crate::util::{input, secret_file};
use object_store::ClientConfigKey;
use object_store::aws::AmazonS3ConfigKey as Key;
use std::io::Read;
use std::path::Path;

/// The largest credentials file, in bytes.
const FILE_MAX: u64 = 64 << 10;
/// The largest file of CA certificates, in bytes.
const CA_BUNDLE_MAX: u64 = 4 << 20;
/// Names a PEM file of additional CA certificates, as it does for the AWS CLI.
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
/// Prefixes of what else scripts for restic and the AWS CLI set. Outside a profile, other unknown
/// names are refused, because they may be misspelled.
const UNRELATED: [&str; 11] = [
    "AWS_ACCOUNT_ID",
    "AWS_CREDENTIAL_EXPIRATION",
    "AWS_DEFAULT_OUTPUT",
    "AWS_PAGER",
    "AWS_REQUEST_CHECKSUM_",
    "AWS_RESPONSE_CHECKSUM_",
    "AWS_SECURITY_TOKEN",
    "GOGC",
    "GOMAXPROCS",
    "RESTIC_",
    "TMPDIR",
];
const PROXY_VARIABLES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"];

/// The S3 settings. They contain secrets, so the type does not implement `Debug`.
#[derive(Default, PartialEq)]
pub struct Settings {
    /// A later value replaces an earlier one.
    pub values: Vec<(Key, String)>,
    pub ca_bundle: Option<Vec<u8>>,
    /// Names of the variables that were ignored because they would redirect data.
    pub ignored: Vec<String>,
}

impl Settings {
    /// Reads the environment, and then `file`, whose values take precedence.
    pub fn read(file: Option<&Path>) -> Result<Settings, Error> {
        let mut settings = Settings::default();
        let mut ca_bundle = std::env::var_os(CA_BUNDLE).filter(|path| !path.is_empty());
        for (name, value) in std::env::vars_os() {
            let (Some(name), Some(value)) = (name.to_str(), value.to_str()) else { continue };
            match name.to_ascii_lowercase().parse() {
                _ if value.is_empty() => {}
                _ if PROXY_VARIABLES.contains(&&*name.to_ascii_uppercase()) => {
                    settings.ignored.push(name.to_owned());
                }
                // HTTP client options, such as a proxy or relaxed TLS checks, are accepted only
                // from the file.
                Ok(Key::Client(_)) | Err(_) => {}
                Ok(key) if name.starts_with("AWS_") => {
                    check_value(name, key, value).map_err(Error::Configuration)?;
                    settings.add(name, key, value);
                }
                Ok(_) => {}
            }
        }
        let lines = file.map(read_lines).transpose()?.unwrap_or_default();
        if lines.iter().any(|line| line.key == Some(Key::AccessKeyId)) {
            // A session token belongs to one access key.
            settings.values.retain(|(key, _)| *key != Key::Token);
        }
        for Line { name, key, value } in lines {
            match key {
                Some(key) => settings.add(&name, key, &value),
                None => ca_bundle = Some(value.into()),
            }
        }
        let read_bundle = |path| read_limited(Path::new(&path), CA_BUNDLE_MAX);
        settings.ca_bundle = ca_bundle.map(read_bundle).transpose()?;
        Ok(settings)
    }

    fn add(&mut self, name: &str, key: Key, value: &str) {
        match key {
            Key::Endpoint
            | Key::S3Endpoint
            | Key::Bucket
            | Key::VirtualHostedStyleRequest
            | Key::S3Express => self.ignored.push(name.to_owned()),
            _ => {
                self.values.retain(|(earlier, _)| *earlier != key);
                self.values.push((key, value.to_owned()));
            }
        }
    }

    pub fn has_access_key(&self) -> bool {
        self.values.iter().any(|(key, _)| *key == Key::AccessKeyId)
    }

    /// Returns an option of the HTTP client.
    pub fn client(&self, option: ClientConfigKey) -> Option<&str> {
        let found = self.values.iter().rfind(|(key, _)| *key == Key::Client(option));
        found.map(|(_, value)| value.as_str())
    }
}

/// `NAME=value` in the credentials file.
struct Line {
    name: String,
    /// `None` for [`CA_BUNDLE`].
    key: Option<Key>,
    value: String,
}

fn read_lines(path: &Path) -> Result<Vec<Line>, Error> {
    let invalid = |reason: &str| Error::Configuration(format!("{}: {reason}", path.display()));
    if secret_file::is_exposed(&path.metadata().map_err(Error::file("read", path))?) {
        return Err(invalid("other users can read or write the file: run chmod 600 on it"));
    }
    let bytes = read_limited(path, FILE_MAX)?;
    let text = input::decode(&bytes).map_err(|why| invalid(&why))?;

    let profile = std::env::var("AWS_PROFILE").ok().filter(|name| !name.is_empty());
    parse_lines(text, profile.as_deref()).map_err(|why| invalid(&why))
}

/// Returns the settings in the text. As in the environment, an empty value is not set.
fn parse_lines(text: &str, profile: Option<&str>) -> Result<Vec<Line>, String> {
    let mut lines = Vec::new();
    for entry in credentials_file::parse(text, profile)? {
        let Entry { number, name, value, needs_shell, is_in_profile } = entry;
        let is_unrelated = is_in_profile || UNRELATED.iter().any(|it| name.starts_with(it));

        let key = match name.to_ascii_lowercase().parse() {
            _ if [CA_BUNDLE, "CA_BUNDLE"].contains(&name.as_str()) => None,
            Ok(key) => Some(key),
            Err(_) if is_unrelated => continue,
            Err(_) => return Err(credentials_file::unknown(number)),
        };
        if needs_shell {
            return Err(format!(
                "line {number}: keepfs runs no shell: write the value of {name} itself, in single \
                 quotes"
            ));
        }
        if let Some(key) = key {
            check_value(&name, key, &value).map_err(|why| format!("line {number}: {why}"))?;
        }

        lines.retain(|earlier: &Line| earlier.name != name);
        if !value.is_empty() {
            lines.push(Line { name, key, value });
        }
    }
    Ok(lines)
}

/// Refuses the characters that a request cannot carry, or that come from pasting. The error does
/// not repeat the value.
fn check_value(name: &str, key: Key, value: &str) -> Result<(), String> {
    let is_unprintable = |it: &char| !it.is_ascii() || it.is_ascii_control();
    let wrong = match key {
        Key::WebIdentityTokenFile | Key::ContainerAuthorizationTokenFile | Key::Client(_) => None,
        // It is only hashed, and some servers take any text as a password.
        Key::SecretAccessKey => value.chars().find(|it| !it.is_ascii() && input::is_wrapping(*it)),
        Key::Region | Key::DefaultRegion => {
            value.chars().find(|it| is_unprintable(it) || "\"';#".contains(*it))
        }
        _ => value.chars().find(is_unprintable),
    };

    wrong.map_or(Ok(()), |character| {
        let code = u32::from(character);
        Err(format!("{name} has the character U+{code:04X}, which it cannot have: type it again"))
    })
}

fn read_limited(path: &Path, limit: u64) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    let read =
        input::open_regular(path).and_then(|file| file.take(limit + 1).read_to_end(&mut content));
    if read.map_err(Error::file("read", path))? as u64 > limit {
        let path = path.display();
        return Err(Error::Configuration(format!("{path}: the file is larger than {limit} bytes")));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, profile: Option<&str>) -> Result<String, String> {
        let lines = parse_lines(text, profile)?.into_iter();
        Ok(Vec::from_iter(lines.map(|line| format!("{}={}", line.name, line.value))).join(" "))
    }

    #[test]
    fn the_files_of_shells_restic_and_the_aws_cli_are_read() {
        let login = "aws_access_key_id = k\naws_secret_access_key = #s";
        let read = "AWS_ACCESS_KEY_ID=k AWS_SECRET_ACCESS_KEY=#s";
        let one = format!("; mine\n [b] # mine\n{login}\ns3 =\n  addressing_style = path");
        let three = format!("[a]\nx\n[default]\n{login}\n[profile b]\n{login}\nca_bundle = /ca");

        for (text, profile, expected) in [
            ("AWS_SECRET_ACCESS_KEY=$ECRET", None, "AWS_SECRET_ACCESS_KEY=$ECRET"),
            ("AWS_REGION=a # AWS_REGION=b\nexport AWS_REGION", None, "AWS_REGION=a"),
            ("AWS_SECRET_ACCESS_KEY=#$a\\n;b'=", None, "AWS_SECRET_ACCESS_KEY=#$a\\n;b'="),
            ("AWS_SECRET_ACCESS_KEY='$A #b' # c", None, "AWS_SECRET_ACCESS_KEY=$A #b"),
            ("AWS_REGION=a\r export\tAWS_REGION=\"b\"\r\n", Some("x"), "AWS_REGION=b"),
            ("AWS_REGION=a\nAWS_REGION=\nAWS_TIMEOUT=''\nAWS_CA_BUNDLE= # later", None, ""),
            ("#!/bin/sh\nexport RESTIC_PASSWORD=$(cat é)\nAWS_REGION=a", None, "AWS_REGION=a"),
            (&one, None, read),
            (&three, None, read),
            (&three, Some("b"), &format!("{read} CA_BUNDLE=/ca")),
        ] {
            assert_eq!(parse(text, profile).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn what_would_need_a_guess_is_refused_without_its_text() {
        for (text, profile, expected) in [
            ("[a]\n[b]", None, "several profiles"),
            ("[default]", Some("b"), "lacks the profile"),
            ("[default]\ncredential_process = hunter2", None, "needs aws_access_key_id"),
            ("\n[default]\n\nhunter2", None, "line 4 is not a known"),
            ("export RESTIC_PASSWORD=a AWS_ACCESS_KEY_ID=hunter2", None, "several settings"),
            ("AWS_SECRET_KEY=hunter2", None, "line 1 is not a known"),
            ("[hunter2", None, "line 1 is not a known"),
            ("AWS_SECRET_ACCESS_KEY=\"$(cat hunter2)\"", None, "line 1: keepfs runs no shell"),
            ("export AWS_SECRET_ACCESS_KEY=$B2_KEY", None, "line 1: keepfs runs no shell"),
            ("AWS_ACCESS_KEY_ID=hunter2; export AWS_ACCESS_KEY_ID", None, "runs no shell"),
        ] {
            let error = parse(text, profile).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
