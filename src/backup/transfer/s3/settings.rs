//! The S3 client's settings: `AWS_*` variables from the credentials file and the environment.
//!
//! No setting can change the destination, which is determined only by the bucket's URL.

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
            _ => self.values.push((key, value.to_owned())),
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
    let text = input::decode(&bytes).map_err(|why| invalid(&why))?.replace("\r\n", "\n");
    let lines = text.split(['\n', '\r']).map(str::trim).zip(1..);
    let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let parse = |(line, number): (&str, usize)| {
        // The line itself may be a secret.
        let unknown = || {
            invalid(&format!(
                "line {number} is not a known setting of the form AWS_ACCESS_KEY_ID=..."
            ))
        };
        let (name, value) =
            line.trim_start_matches("export ").split_once('=').ok_or_else(unknown)?;
        let name = name.trim().to_ascii_uppercase();
        let key = (name != CA_BUNDLE).then(|| name.to_ascii_lowercase().parse());
        let key = key.transpose().map_err(|_| unknown())?;

        let value = unquote(value.trim());
        if let Some(key) = key {
            check_value(&name, key, value)
                .map_err(|why| invalid(&format!("line {number}: {why}")))?;
        }
        Ok(Line { name, key, value: value.to_owned() })
    };
    lines.map(parse).collect()
}

/// Refuses the characters that a request cannot carry, or that come from pasting. The error does
/// not repeat the value.
fn check_value(name: &str, key: Key, value: &str) -> Result<(), String> {
    let wrong = match key {
        Key::WebIdentityTokenFile | Key::ContainerAuthorizationTokenFile | Key::Client(_) => None,
        // It is only hashed, and some servers take any text as a password.
        Key::SecretAccessKey => value.chars().find(|it| !it.is_ascii() && input::is_wrapping(*it)),
        _ => value.chars().find(|it| !it.is_ascii() || it.is_ascii_control()),
    };

    wrong.map_or(Ok(()), |character| {
        let code = u32::from(character);
        Err(format!("{name} has the character U+{code:04X}, which it cannot have: type it again"))
    })
}

/// Removes the quotes around a value, and a comment after it.
fn unquote(value: &str) -> &str {
    let quoted =
        ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.split_once(*quote));
    let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
    quoted.map_or_else(|| value[..comment.unwrap_or(value.len())].trim_end(), |(inner, _)| inner)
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
