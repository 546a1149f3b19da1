//! Validation of a replica's settings, for `keepfs serve --check` and at startup. It changes
//! nothing on disk.

use crate::admin::{find_mount, served_mounts};
use crate::backup::rest::RestListener;
use crate::backup::transfer::s3::Bucket;
use crate::config::{self, Config, Problems};
use crate::disk::{DataDirectory, seed};
use crate::error::Error;
use crate::migration;
use crate::node::{DirectoryMismatch, KEY_FILE, TOKEN_PREFIX, check_seed, check_start, key_file};
use crate::peers::identity::{Keyring, Token};
use crate::util::terminal;
use crate::zookeeper::auth::Authenticator;
use crate::zookeeper::auth::tls::Tls;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use std::net::ToSocketAddrs;
use std::path::Path;
use std::process::ExitCode;

/// Exit code for invalid settings. The systemd unit does not restart the daemon after it.
pub const EXIT_INVALID_SETTINGS: u8 = 2;

/// Reports the problems of the settings and of the files and directories that they name.
pub fn run(config: &Config, mut problems: Problems) -> ExitCode {
    check_settings(config, &mut problems);
    if let Some(data) = config.data.as_ref().filter(|_| !problems.has("data")) {
        problems.check(&["data", "mount"], check_paths(config));
        problems.check(&["data", "name", "bootstrap", "join"], check_identity(config, data));
        problems.check(&["data"], check_writable(data));
        problems.check(&["mount", "mount_options"], check_mount(config, data));
    }
    problems.check(&["key"], check_key(config));
    if let Ok(node) = config.node() {
        problems.check(&[], super::loopback::check(&node));
    }
    if let Some(address) = config.advertise.as_ref().filter(|_| !problems.has("advertise")) {
        let resolved = address.to_socket_addrs();
        problems.check(&["advertise"], resolved.map_err(|error| format!("{address}: {error}")));
    }
    super::check_ports::check(config, &mut problems);

    let tls = config.zookeeper_listener().and_then(|listener| listener.tls);
    tls.iter().flat_map(Tls::warnings).for_each(terminal::print_error);
    unknown_variable_warnings().for_each(terminal::print_error);
    report(&problems).unwrap_or_else(|| {
        terminal::print_line(format_args!(
            "replica {} can start with these settings",
            config.name()
        ));
        ExitCode::SUCCESS
    })
}

/// Adds the problems that prevent a replica from starting, beyond values that are out of range.
pub fn check_settings(config: &Config, problems: &mut Problems) {
    check_http(config, problems);
    check_zookeeper(config, problems);
    for (name, is_set) in [("data", config.data.is_some()), ("listen", config.listen.is_some())] {
        if !is_set && !problems.has(name) {
            problems.add(name, format!("{name} is not set: give --{name} or set it in the file"));
        }
    }
    problems.check(&["join"], token(config).map(str::parse::<Token>).transpose());
    problems.check(&["mount_options"], served_mounts::options(config));
    if let Some((mount, data)) = config.mount.as_ref().zip(config.data.as_ref())
        && let Err(error @ Error::Configuration(_)) = find_mount::check_not_nested(mount, data)
    {
        problems.check(&["mount", "data"], Err::<(), _>(error));
    }
    if let Some(path) = config.bucket_credentials.as_ref().filter(|_| config.bucket.is_some()) {
        problems.check(&["bucket_credentials"], check_regular_file(path));
    }
    if !problems.has("bucket_credentials") {
        problems.check(&["bucket"], bucket(config));
    }
    if let Some(address) = &config.restic_listen {
        problems.check(&["restic_listen"], check_restic_address(config, address));
        let usable = |path: &Path| {
            check_regular_file(path).and_then(|()| RestListener::check_certificate(path))
        };
        let certificate = config.restic_certificate.as_deref();
        problems.check(&["restic_certificate"], certificate.map_or(Ok(()), usable));
    }
}

/// Loads the settings of `keepfs up` or `keepfs mount`, and checks the listeners' files.
/// The log format applies at once, so that it covers errors in the other settings.
pub fn load_for_process(file: Option<&Path>, flags: config::Flags) -> Result<Config, Error> {
    let mut examined = Config::examine_process(file, flags)?;
    super::logging::set_format(examined.config.log_format);
    check_http(&examined.config, &mut examined.problems);
    check_zookeeper(&examined.config, &mut examined.problems);
    examined.into_valid()
}

/// Adds the problems of the HTTP port's certificate.
fn check_http(config: &Config, problems: &mut Problems) {
    if let Some((listener, path)) = config.http_listener().zip(config.http_certificate.as_ref()) {
        let is_file = check_regular_file(path)
            .map_err(|why| Error::Configuration(format!("http_certificate: {why}")));
        problems.check(&["http_certificate"], is_file.and_then(|()| listener.load_certificate()));
    }
}

/// Adds the problems of the files that the ZooKeeper listener reads.
fn check_zookeeper(config: &Config, problems: &mut Problems) {
    let Some(listener) = config.zookeeper_listener() else { return };
    for (name, path) in config.zookeeper_files() {
        problems.check(&[name], check_regular_file(path).map_err(|why| format!("{name}: {why}")));
    }
    let logins = ["zookeeper_sasl_users", "zookeeper_keytab", "zookeeper_kerberos_service"];
    if !logins.iter().any(|name| problems.has(name)) {
        problems.check(&logins, Authenticator::load(&listener));
    }
    if !problems.has("zookeeper_certificate") && !problems.has("zookeeper_client_ca") {
        problems.check(&["zookeeper_tls"], listener.tls.as_ref().map(Tls::load).transpose());
    }
}

/// Prints one line per problem. Returns the exit code, or `None` if there are no problems.
pub fn report(problems: &Problems) -> Option<ExitCode> {
    problems.messages().iter().for_each(terminal::print_error);
    (!problems.messages().is_empty()).then(|| ExitCode::from(EXIT_INVALID_SETTINGS))
}

/// Returns a warning for each `KEEPFS_*` environment variable that is not a setting.
pub fn unknown_variable_warnings() -> impl Iterator<Item = String> {
    let names = config::unknown_variables(std::env::vars_os()).into_iter();
    names.map(|name| format!("{name} is not a known setting; `keepfs config` lists the settings"))
}

/// Checks the locations of the data directory and the mount point. Runs before bootstrap, so that a
/// wrong path does not leave a cluster behind.
pub fn check_paths(config: &Config) -> Result<(), Error> {
    let Some(data) = &config.data else { return Ok(()) };
    if let Some(mount) = &config.mount {
        find_mount::check_not_nested(mount, data)?;
        let path = find_mount::resolved(mount)?;
        let is_not_directory = |at: &Path| at.metadata().is_ok_and(|metadata| !metadata.is_dir());
        if !find_mount::is_mounted(&path) && path.ancestors().any(is_not_directory) {
            return Err(Error::Mount { path, problem: "it is not a directory".into() });
        }
    }
    if let Some(mount) = find_mount::containing(&find_mount::resolved(data)?) {
        let problem =
            format!("is inside the keepfs mount at {}; put it on a local disk", mount.display());
        return Err(Error::DataDirectory { path: data.clone(), problem });
    }
    DataDirectory::check(data)
}

/// Fails unless this user can create `directory`, or write to it.
fn check_writable(directory: &Path) -> Result<(), Error> {
    let absolute = std::path::absolute(directory).map_err(Error::file("find", directory))?;
    let existing =
        absolute.ancestors().find(|it| it.symlink_metadata().is_ok()).unwrap_or(&absolute);

    let attempt = if existing == absolute { "write to" } else { "create" };
    accessat(CWD, existing.join("."), Access::WRITE_OK, AtFlags::EACCESS)
        .map_err(|errno| Error::file(attempt, directory)(errno.into()))
}

fn check_mount(config: &Config, data: &Path) -> Result<(), Error> {
    let Some(mount) = &config.mount else { return Ok(()) };
    let point = find_mount::resolved(mount)?;
    let is_restart = !matches!(stored_name(data), Ok(None));
    crate::mount::check_mountable(&point, &served_mounts::options(config)?, is_restart)?;

    if find_mount::is_mounted(&point) || point.exists() { Ok(()) } else { check_writable(&point) }
}

/// Returns the configured bucket, if any.
pub fn bucket(config: &Config) -> Result<Option<Bucket>, Error> {
    let credentials = config.bucket_credentials.as_deref();
    config.bucket.as_deref().map(|url| Bucket::new(url, credentials)).transpose()
}

/// Returns the join token among the `join` values, if any.
fn token(config: &Config) -> Option<&str> {
    config.join.iter().map(String::as_str).find(|join| join.starts_with(TOKEN_PREFIX))
}

/// Fails unless `path` is a regular file. Reading a pipe would block.
fn check_regular_file(path: &Path) -> Result<(), Error> {
    if path.metadata().map_err(Error::file("read", path))?.is_file() {
        Ok(())
    } else {
        Err(Error::Configuration(format!("{} is not a regular file", path.display())))
    }
}

/// Checks the syntax of `restic_listen`, and that a non-loopback address has a TLS certificate.
fn check_restic_address(config: &Config, address: &str) -> Result<(), String> {
    let port = address.rsplit(':').next().unwrap_or_default();
    if port.parse::<u16>().is_err() || address.contains('/') {
        return Err(format!("restic_listen ({address}) is neither PORT nor HOST:PORT"));
    }
    let is_public =
        || address.to_socket_addrs().is_ok_and(|mut all| all.all(|it| !it.ip().is_loopback()));
    if config.restic_certificate.is_none() && is_public() {
        Err(format!(
            "restic_listen ({address}) is open to other hosts, which would send passwords \
             unencrypted: set restic_certificate, or listen on 127.0.0.1"
        ))
    } else {
        Ok(())
    }
}

/// Checks that the cluster key can be read.
fn check_key(config: &Config) -> Result<(), Error> {
    let default_path = config.data.as_ref().map(|data| data.join(KEY_FILE));
    // A replica that joins with a token receives the key, so the file may be missing.
    let default_path = default_path.filter(|kept| token(config).is_none() || kept.exists());
    let Some(path) = config.key.clone().or(default_path) else { return Ok(()) };

    let in_file = Keyring::read(&path);
    let Some(data) = &config.data else { return in_file.map(drop) };

    if in_file.ok() != Some(key_file::read(&path, data)?) {
        terminal::print_error(format_args!(
            "the key file {} is wrong; a start uses {}: copy that over it",
            path.display(),
            data.join(key_file::SAVED_KEY_FILE).display()
        ));
    }
    Ok(())
}

/// Returns the name of the replica that the data directory belongs to, or `None` if it is new.
pub(crate) fn stored_name(data: &Path) -> Result<Option<String>, Error> {
    Ok(match migration::pending(data)? {
        None if data.exists() => DataDirectory::identity_in(data)?.map(|identity| identity.name),
        name => name,
    })
}

/// Checks that the data directory belongs to this replica, or is new and can bootstrap or join.
fn check_identity(config: &Config, data: &Path) -> Result<(), Error> {
    match stored_name(data)? {
        Some(stored) if stored != config.name() => {
            Err(DirectoryMismatch::OtherReplica { stored, configured: config.name() }.at(data))
        }
        Some(_) if migration::pending(data)?.is_some() => Ok(()),
        None if seed::exists(data) => config.node().iter().try_for_each(check_seed),
        None if config.bootstrap.is_empty() && config.join.is_empty() => {
            Err(DirectoryMismatch::Empty.at(data))
        }
        _ => config.node().iter().try_for_each(check_start),
    }
}
