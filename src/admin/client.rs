//! Client side of the admin socket: finds the daemon and sends it requests.

use super::socket_path::{ROOT_RUN_DIRECTORY, run_directories};
use super::starting::StartingDaemon;
use super::{
    LINK, Outcome, REPLY_BYTES_MAX, Reply, Request, SERVICE, TIMES, Verb, ZONE, socket_path,
    versions,
};
use crate::admin::{find_mount, start_hint};
use crate::backup::restore::CallerTimes;
use crate::backup::run::RELEASE;
use crate::cluster::Status;
use crate::error::Error;
use crate::observer::state::State;
use crate::peers::identity::MountCertificate;
use crate::peers::rpc::bulk;
use crate::util::escape;
use crate::util::moment;
use rustix::process::geteuid;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

/// Time to wait for a reply. It exceeds the time for which the daemon waits for a membership change
/// to commit.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time to wait for the status, which a daemon has in memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of the read buffer, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// The stream that follows a reply line.
type BodyReader = BufReader<Box<dyn Read>>;

/// The recipient of admin requests.
#[derive(Clone)]
pub enum Daemon {
    /// A daemon on this host, identified by its socket path.
    Local(PathBuf),
    /// The first of these replica addresses that answers, and the certificate to present to it.
    Remote(Vec<String>, Arc<MountCertificate>),
}

impl fmt::Display for Daemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Daemon::Local(socket) => socket.display().fmt(f),
            Daemon::Remote(replicas, _) => replicas.join(",").fmt(f),
        }
    }
}

impl Daemon {
    /// Returns the daemon whose name, data directory, mount point or socket is `at`. Without `at`,
    /// returns the only daemon on this host, and fails if there are none or several.
    pub fn find(at: Option<&Path>) -> Result<Daemon, Error> {
        match at {
            Some(at) => Daemon::named(at),
            None => Daemon::only(),
        }
    }

    /// Returns the replicas that an observer follows, with the certificate of its mount. Only the
    /// mount's user can read that.
    pub(crate) fn of_observer(status: Status) -> Result<Daemon, Error> {
        if find_mount::is_denied(&status.data) {
            return Err(Error::Other(format!(
                "permission denied: the certificate of this host in {} belongs to another user; \
                 run this command as that user, or as root",
                status.data.display()
            )));
        }

        let (certificate, mut replicas) = State::visit(&status.data, None, &status.name)?;
        for member in status.members {
            if !replicas.contains(&member.address) {
                replicas.push(member.address);
            }
        }
        Ok(Daemon::Remote(replicas, Arc::new(certificate)))
    }

    /// Returns the running daemons that this user can find, sorted by socket path.
    pub fn all() -> Vec<Daemon> {
        let mut sockets: Vec<PathBuf> = run_directories().iter().flat_map(sockets_in).collect();
        for mount in find_mount::all() {
            let data = find_mount::status(&mount).map(|status| status.data);
            sockets.extend(data.ok().and_then(|data| fs::canonicalize(data.join(LINK)).ok()));
        }
        sockets.sort();
        sockets.dedup();
        sockets.retain(|socket| socket_path::is_alive(socket));
        sockets.into_iter().map(Daemon::Local).collect()
    }

    /// Returns whether a daemon of this user or of another runs on this host.
    pub(crate) fn is_any_running() -> bool {
        !Daemon::all().is_empty() || Daemon::denial().is_some()
    }

    /// Returns the error to report if this host runs a daemon that this user may not administer.
    pub(crate) fn denial() -> Option<Error> {
        let user = geteuid();
        let is_foreign = |socket: &PathBuf| {
            !user.is_root()
                && fs::metadata(socket).is_ok_and(|it| it.uid() != user.as_raw())
                && socket_path::is_alive(socket)
        };
        let runs = run_directories().into_iter().chain([ROOT_RUN_DIRECTORY.into()]);
        let mount = find_mount::all().into_iter().find(|it| find_mount::is_of_other_user(it));
        let place = mount.or_else(|| runs.flat_map(sockets_in).find(is_foreign))?;

        // FUSE keeps even root out of a user's mount.
        let remedy = if user.is_root() { "name its data directory with --at" } else { "as root" };
        Some(Error::Other(format!(
            "permission denied: the keepfs daemon at {} belongs to another user; run this command \
             as that user, or {remedy}",
            place.display()
        )))
    }

    /// Returns whether this is a local socket that accepts this user's connections.
    pub fn is_listening(&self) -> bool {
        matches!(self, Daemon::Local(socket) if socket_path::is_alive(socket))
    }

    fn named(at: &Path) -> Result<Daemon, Error> {
        // In a mount, the lookup of this name also waits until the daemon's tree is current.
        let in_data = at.join(LINK);
        let socket = if is_socket(at) {
            at.to_path_buf()
        } else if let Some(starting) = StartingDaemon::named(at)
            && !socket_path::is_alive(&in_data)
            && !find_socket(&run_directories(), at).is_some_and(|it| socket_path::is_alive(&it))
            && !find_mount::absolute(at).is_ok_and(|path| find_mount::is_mounted(&path))
        {
            return Err(Error::Other(starting.to_string()));
        } else if fs::symlink_metadata(&in_data).is_ok() {
            in_data
        } else if at.is_dir() && fs::metadata(at.join("identity")).is_ok() {
            return Err(Error::Other(format!(
                "no daemon runs on {}; start it, or examine the directory with `keepfs debug \
                 inspect {}`",
                at.display(),
                escape::argument(at)
            )));
        } else if let Some(named) = find_socket(&run_directories(), at) {
            named
        } else if let Some(of_root) = find_socket(&[ROOT_RUN_DIRECTORY.into()], at)
            && !at.exists()
        {
            of_root
        } else if find_mount::is_denied(at) {
            // Perhaps another user's data directory. A request reports the missing permission.
            in_data
        } else {
            let path = find_mount::absolute(at)?;
            let status =
                find_mount::status(&path).map_err(|error| match find_mount::is_mounted(&path) {
                    true => error,
                    false => not_running(at).unwrap_or(error),
                })?;
            if status.is_of_observer() {
                let problem = "is an observer's mount: run this command on a replica's host";
                return Err(Error::Other(format!("{} {problem}", at.display())));
            }
            status.data.join(LINK)
        };
        Ok(Daemon::Local(socket))
    }

    fn only() -> Result<Daemon, Error> {
        let mut all = Daemon::all();
        match (all.pop(), all.len()) {
            (Some(one), 0) => Ok(one),
            (None, _) => Err(Daemon::denial().unwrap_or_else(no_daemon)),
            (Some(one), _) => {
                let names = all.iter().chain([&one]).map(Daemon::to_string);
                Err(Error::Other(format!(
                    "several daemons run on this host; name one with --at: {}",
                    names.collect::<Vec<_>>().join(", ")
                )))
            }
        }
    }

    /// Returns [`Error::Refused`] if the cluster refuses this host, and otherwise `error`.
    pub fn refusal_or(&self, error: Error) -> Error {
        let Daemon::Remote(replicas, certificate) = self else { return error };
        crate::observer::check_admission(replicas, certificate).err().unwrap_or(error)
    }

    /// Sends a request and waits up to [`REPLY_TIMEOUT`] for the reply.
    pub fn request<T: DeserializeOwned>(&self, verb: Verb, arguments: Value) -> Result<T, Error> {
        self.call(verb, arguments, Some(REPLY_TIMEOUT)).map(|(answer, _)| answer)
    }

    pub(crate) fn status(&self) -> Result<Status, Error> {
        self.call(Verb::Status, Value::Null, Some(STATUS_TIMEOUT)).map(|(status, _)| status)
    }

    /// Returns the listing that `verb` asks for, ready to print.
    pub(crate) fn listing(&self, verb: Verb, json: bool) -> Result<Vec<u8>, Error> {
        Ok(match self.request(verb, serde_json::json!({ "json": json }))? {
            Value::String(text) => text.into(),
            rows => format!("{rows:#}\n").into(),
        })
    }

    /// Sends a request and waits without a timeout. Returns the reply and the stream that follows
    /// it.
    pub fn request_stream<T: DeserializeOwned>(
        &self,
        verb: Verb,
        arguments: Value,
    ) -> Result<(T, BodyReader), Error> {
        self.call(verb, arguments, None)
    }

    /// Like [`Daemon::request_stream`], for a daemon that writes at least once per
    /// [`REPLY_TIMEOUT`].
    pub(crate) fn request_events<T: DeserializeOwned>(
        &self,
        verb: Verb,
        arguments: Value,
    ) -> Result<(T, BodyReader), Error> {
        self.call(verb, arguments, Some(REPLY_TIMEOUT))
    }

    /// Sends a request to a local daemon and, once that accepts it, the data that `send` writes.
    /// Returns the stream that follows.
    pub(crate) fn upload(
        &self,
        verb: Verb,
        arguments: Value,
        send: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<impl BufRead, Error> {
        let failed = |error| self.connection_error(error);
        let Daemon::Local(socket) = self else { return Err(failed(ErrorKind::Unsupported.into())) };
        let ((), mut reader) = self.negotiate(verb, arguments, |request| {
            let mut reader = BufReader::new(socket_path::connect(socket)?);
            let written = writeln!(reader.get_mut(), "{}", serde_json::json!(request));
            Ok((read_reply(&mut reader, written)?, reader))
        })?;

        send(reader.get_mut()).map_err(failed)?;
        reader.get_ref().shutdown(Shutdown::Write).map_err(failed)?;
        Ok(reader)
    }

    fn call<T: DeserializeOwned>(
        &self,
        verb: Verb,
        mut arguments: Value,
        timeout: Option<Duration>,
    ) -> Result<(T, BodyReader), Error> {
        if let Some(arguments) = arguments.as_object_mut().filter(|_| verb.is_of_backup()) {
            let now = moment::OF_COMMAND.get().cloned().unwrap_or_else(moment::now);
            let mut times = CallerTimes::default();
            for text in
                ["target", "new", "what"].iter().filter_map(|key| arguments.get(*key)?.as_str())
            {
                times.add(text.trim_start_matches(RELEASE), &now);
            }

            arguments.insert(TIMES.into(), serde_json::json!(times));
            arguments.insert(ZONE.into(), moment::own_zone_name().into());
        }

        self.negotiate(verb, arguments, |request| self.exchange(request, timeout))
    }

    /// Sends a request through `exchange`, which returns the reply line and the rest of the stream.
    fn negotiate<T: DeserializeOwned, S>(
        &self,
        verb: Verb,
        arguments: Value,
        exchange: impl Fn(&Request) -> io::Result<(Vec<u8>, S)>,
    ) -> Result<(T, S), Error> {
        let parse_error =
            |error| Error::Other(format!("{self}: cannot parse the daemon's reply: {error}"));
        let send = |request: &Request| -> Result<(Reply, S), Error> {
            let (line, stream) = exchange(request).map_err(|error| self.connection_error(error))?;
            Ok((serde_json::from_slice(&line).map_err(parse_error)?, stream))
        };

        match versions::negotiate(self, verb, arguments, send)? {
            (Outcome::Ok(value), stream) => {
                Ok((serde_json::from_value(value).map_err(parse_error)?, stream))
            }
            (Outcome::Error(text), _) => Err(Error::Other(text)),
        }
    }

    /// Connects and sends the request. Returns the raw reply line and the rest of the stream.
    fn exchange(
        &self,
        request: &Request,
        timeout: Option<Duration>,
    ) -> io::Result<(Vec<u8>, BodyReader)> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        // The daemon rejects a caller without reading its request, so the write can fail although a
        // reply is waiting. Report a write error only if there is no reply.
        let (write_result, stream): (_, Box<dyn Read>) = match self {
            Daemon::Local(socket) => {
                let mut stream = socket_path::connect(socket)?;
                stream.set_read_timeout(timeout)?;
                (stream.write_all(&line), Box::new(stream))
            }
            Daemon::Remote(replicas, certificate) => {
                let dial = |service: &str| bulk::call(replicas, certificate, service);
                let mut call = SERVICE.open(dial, &()).map_err(io::Error::other)?;
                call.set_timeout(timeout)?;
                (call.write_all(&line), Box::new(call))
            }
        };
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, stream);
        Ok((read_reply(&mut reader, write_result)?, reader))
    }

    fn connection_error(&self, error: io::Error) -> Error {
        let socket = self;
        Error::Other(match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                format!("no daemon listens on {socket}: it has stopped")
            }
            ErrorKind::PermissionDenied => {
                format!(
                    "permission denied for {socket}: only root and the daemon's user may use it"
                )
            }
            ErrorKind::WouldBlock => format!("the daemon at {socket} does not answer"),
            _ => format!("cannot communicate with the daemon at {socket}: {error}"),
        })
    }
}

/// Explains an `at` that leads to no daemon, if it is a name or belongs to this host's service.
fn not_running(at: &Path) -> Option<Error> {
    let shown = at.display();
    if let Some(service) = start_hint::HostService::named(at) {
        let remedy = service.remedy(Daemon::is_any_running());
        return Some(Error::Other(format!("{shown} is not being served; {remedy}")));
    }

    (at.components().count() == 1 && !at.exists()).then(|| {
        Error::Other(format!(
            "no daemon named {shown} runs on this host; `keepfs status` without a name lists all \
             replicas"
        ))
    })
}

/// Returns the error for a host on which this user finds no admin socket.
fn no_daemon() -> Error {
    if let Some(mount) = find_mount::observer_only() {
        return Error::Other(format!(
            "{} is an observer's mount: run this command on a replica's host",
            mount.display()
        ));
    }
    if let Some(starting) = StartingDaemon::any() {
        return Error::Other(starting.to_string());
    }

    let start = start_hint::for_service().filter(|_| find_mount::all().is_empty());
    let hint = start.unwrap_or("name one with --at and its data directory or mount point");
    Error::Other(format!("no keepfs daemon found {}; {hint}", start_hint::search_scope()))
}

/// Reads the reply line. `written` is the result of sending the request.
fn read_reply(reader: &mut impl BufRead, written: io::Result<()>) -> io::Result<Vec<u8>> {
    let mut reply = Vec::new();
    reader.take(REPLY_BYTES_MAX).read_until(b'\n', &mut reply)?;
    if reply.is_empty() {
        written?;
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(reply)
}

/// Returns the socket of the daemon called `name`, preferring a live socket to a stale one.
fn find_socket(runs: &[PathBuf], name: &Path) -> Option<PathBuf> {
    if name.components().count() != 1 {
        return None;
    }
    let named = runs.iter().map(|run| run.join(format!("{}.sock", name.display())));
    let sockets: Vec<PathBuf> = named.filter(|named| is_socket(named)).collect();
    let alive = sockets.iter().find(|socket| socket_path::is_alive(socket));
    alive.or(sockets.first()).cloned()
}

fn sockets_in(run: impl AsRef<Path>) -> Vec<PathBuf> {
    socket_path::files_in(run.as_ref(), "sock")
}

fn is_socket(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_a_live_socket_to_a_stale_one() {
        let dir = tempfile::tempdir().unwrap();
        let runs = ["usual", "set"].map(|name| dir.path().join(name));
        let [usual, set] = runs.each_ref().map(|run| {
            socket_path::create_run_directory(run).unwrap();
            run.join("a.sock")
        });
        rustix::net::shutdown(socket_path::bind(&usual).unwrap(), rustix::net::Shutdown::Both)
            .unwrap();
        assert_eq!(find_socket(&runs, Path::new("a")), Some(usual));
        let _listener = socket_path::bind(&set).unwrap();
        assert_eq!(find_socket(&runs, Path::new("a")), Some(set));
        assert_eq!(find_socket(&runs, Path::new("b")), None);
    }
}
