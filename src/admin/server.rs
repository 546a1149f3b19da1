//! Server side of the admin socket: accepts connections, authorizes callers, and dispatches
//! requests.

use super::error::AdminError;
use super::handlers::{self, AdminRequest, BodyWriter, Caller};
use super::{
    LINK, Outcome, REQUEST_BYTES_MAX, Reply, Request, SERVICE, VERSION, Verb, socket_path, versions,
};
use crate::admin::served_mounts::ServedMounts;
use crate::backup::Backup;
use crate::backup::access;
use crate::error::Error;
use crate::node::Node;
use crate::peers::rpc::call::Call;
use crate::util::threads::{Spawner, ThreadGroup};
use crate::zookeeper::follow::cut_over::replica::Listener;
use log::{info, warn};
use rustix::process::geteuid;
use serde_json::Value;
use std::fs;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Maximum number of concurrent requests. A membership change can take half a minute.
const REQUESTS_MAX: usize = 16;
/// Timeout for reading a request and for writing its reply.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of the write buffer for a streamed body, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// A listening admin socket. Dropping it stops the listener and removes the socket.
pub struct AdminSocket {
    listener: Arc<UnixListener>,
    threads: ThreadGroup,
    /// The socket and the link to it, which are removed on drop.
    paths: Vec<PathBuf>,
}

impl AdminSocket {
    /// Starts listening in the run directory. Falls back to the data directory if there is no
    /// usable run directory, or another daemon there has the same name.
    pub fn open(
        node: &Node,
        backup: &Arc<Backup>,
        mounts: &Arc<ServedMounts>,
        zookeeper: Option<Listener>,
        run: Option<&Path>,
    ) -> Result<AdminSocket, Error> {
        let link = node.data().join(LINK);
        let run_directory = run.map(Path::to_path_buf).or_else(socket_path::default_run_directory);
        let bound = run_directory.and_then(|run| bind_in_run_directory(&run, node.name()));
        let (listener, path) = match bound {
            Some(bound) => bound,
            None => {
                let _ = fs::remove_file(&link);
                (socket_path::bind(&link).map_err(Error::file("listen on", &link))?, link.clone())
            }
        };
        let world_writable = fs::Permissions::from_mode(0o666);
        fs::set_permissions(&path, world_writable)
            .map_err(Error::file("change the mode of", &path))?;
        if path != link {
            let _ = fs::remove_file(&link);
            symlink(&path, &link).map_err(Error::file("create", &link))?;
        }
        let mut paths = vec![path, link];
        paths.dedup();
        let listener = Arc::new(listener);
        let threads = ThreadGroup::default();
        let server = Server {
            listener: Arc::clone(&listener),
            threads: threads.spawner(),
            node: node.clone(),
            backup: Arc::clone(backup),
            mounts: Arc::clone(mounts),
            zookeeper,
            in_flight: Arc::default(),
        };
        register_remote_service(node, backup, mounts);
        threads.spawn("control", move || server.run())?;
        Ok(AdminSocket { listener, threads, paths })
    }
}

/// Registers the network service for admin requests from remote hosts. It lasts until the node
/// stops.
fn register_remote_service(node: &Node, backup: &Arc<Backup>, mounts: &Arc<ServedMounts>) {
    let (own, backup, mounts) = (node.clone(), Arc::downgrade(backup), Arc::downgrade(mounts));
    let serve = move |mut call: Call| {
        let (Some(backup), Some(mounts)) = (&backup.upgrade(), &mounts.upgrade()) else {
            return Ok(());
        };
        call.set_timeout(Some(SERVICE.timeout))?;
        let line = read_request(&mut call)?;
        call.set_timeout(None)?;
        let caller = Caller::Remote(access::Caller::of(&call)?);
        let context = |arguments| AdminRequest {
            node: &own,
            backup,
            mounts,
            zookeeper: None,
            caller,
            arguments,
        };
        let (outcome, body) = handle_request(&line, context);
        write_reply(&mut call, outcome)?;
        body.map_or(Ok(()), |rest| write_body(rest, call))
    };
    node.bulk().offer_to_all(SERVICE.name, Arc::new(serve));
    super::query::offer(node);
}

/// Binds `RUN/NAME.sock`. Logs the error and returns `None` on failure.
fn bind_in_run_directory(run: &Path, name: &str) -> Option<(UnixListener, PathBuf)> {
    // The path must be absolute, because the data directory links to it.
    let run = std::path::absolute(run).unwrap_or_else(|_| run.to_path_buf());
    let path = run.join(format!("{name}.sock"));
    let bound = socket_path::create_run_directory(&run)
        .and_then(|()| socket_path::bind(&path).map_err(Error::file("listen on", &path)));
    match bound {
        Ok(listener) => Some((listener, path)),
        Err(error) => {
            info!(
                "{error}: commands can find this daemon only by its data directory or mount point"
            );
            None
        }
    }
}

impl Drop for AdminSocket {
    fn drop(&mut self) {
        self.threads.signal();
        // Shutting the listener down wakes the blocked `accept`.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
        self.threads.stop();
        self.paths.iter().for_each(|path| drop(fs::remove_file(path)));
    }
}

/// State of the thread that accepts connections.
struct Server {
    listener: Arc<UnixListener>,
    threads: Spawner,
    node: Node,
    backup: Arc<Backup>,
    mounts: Arc<ServedMounts>,
    zookeeper: Option<Listener>,
    in_flight: Arc<AtomicUsize>,
}

impl Server {
    fn run(self) {
        while !self.threads.shutdown().is_stopping() {
            match self.listener.accept() {
                Ok((stream, _)) => self.serve(stream),
                Err(_) if self.threads.shutdown().is_stopping() => {}
                Err(error) => {
                    warn!("cannot accept commands: {error}");
                    std::thread::sleep(Duration::from_millis(100));
                }
            }
        }
    }

    /// Handles a connection on a new thread, or rejects it if too many requests are in flight.
    fn serve(&self, stream: UnixStream) {
        let busy = InFlightGuard::begin(&self.in_flight);
        if self.in_flight.load(Ordering::Acquire) > REQUESTS_MAX {
            let _ =
                write_reply(&stream, Outcome::Error("too many commands at once; try again".into()));
            return;
        }
        let (node, backup) = (self.node.clone(), Arc::clone(&self.backup));
        let mounts = Arc::clone(&self.mounts);
        let zookeeper = self.zookeeper.clone();
        let thread = self.threads.spawn_blocking("command", move || {
            let _busy = busy;
            if let Err(error) =
                handle_connection(&node, &backup, &mounts, zookeeper.as_ref(), &stream)
            {
                info!("an admin request failed: {error}");
            }
        });
        if let Err(error) = thread {
            warn!("cannot serve an admin request: {error}");
        }
    }
}

/// Counts one request as in flight until it is dropped.
struct InFlightGuard(Arc<AtomicUsize>);

impl InFlightGuard {
    fn begin(count: &Arc<AtomicUsize>) -> InFlightGuard {
        count.fetch_add(1, Ordering::AcqRel);
        InFlightGuard(Arc::clone(count))
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Authorizes the caller, reads one request, and writes the reply and any body.
fn handle_connection(
    node: &Node,
    backup: &Arc<Backup>,
    mounts: &ServedMounts,
    zookeeper: Option<&Listener>,
    stream: &UnixStream,
) -> io::Result<()> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let uid = peer_uid(stream)?;
    let daemon_uid = geteuid().as_raw();
    if uid != 0 && uid != daemon_uid {
        let allowed =
            if daemon_uid == 0 { "root".into() } else { format!("root and user {daemon_uid}") };
        let text = format!("only {allowed} may administer {}; you are user {uid}", node.name());
        write_reply(stream, Outcome::Error(text))?;
        return stream.shutdown(Shutdown::Write);
    }
    let line = read_request(stream)?;
    if line.is_empty() {
        // The client only checked that the daemon is listening.
        return Ok(());
    }
    let caller = Caller::Local { uid, socket: stream };
    let context = |arguments| AdminRequest { node, backup, mounts, zookeeper, caller, arguments };
    let (outcome, body) = handle_request(&line, context);
    write_reply(stream, outcome)?;
    let Some(body) = body else { return Ok(()) };
    // A client that reads a snapshot may block indefinitely on its disk or on a pager.
    stream.set_write_timeout(None)?;
    write_body(body, stream)
}

fn read_request(stream: impl Read) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    BufReader::new(stream.take(REQUEST_BYTES_MAX)).read_until(b'\n', &mut line)?;
    Ok(line)
}

fn write_body(body: BodyWriter, stream: impl Write) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, stream);
    body(&mut writer)?;
    writer.flush()
}

/// Runs the request in `line`. Returns the outcome and the body to stream, if any.
fn handle_request<'a>(
    line: &[u8],
    context: impl FnOnce(Value) -> AdminRequest<'a>,
) -> (Outcome, Option<BodyWriter>) {
    match parse_request(line)
        .and_then(|(verb, arguments)| handlers::dispatch(verb, &context(arguments)))
    {
        Ok((value, body)) => (Outcome::Ok(value), body),
        Err(error) => (Outcome::Error(error.to_string()), None),
    }
}

/// Returns the verb and the arguments of a request from a supported release.
fn parse_request(line: &[u8]) -> Result<(Verb, Value), AdminError> {
    let request = serde_json::from_slice(line).map_err(AdminError::Malformed)?;
    versions::check_client(&request)?;

    let Request { verb, arguments, .. } = request;
    Ok((Verb::named(&verb).ok_or(AdminError::UnknownVerb(verb))?, arguments))
}

fn write_reply(mut stream: impl Write, outcome: Outcome) -> io::Result<()> {
    let mut line = serde_json::to_vec(&Reply { version: VERSION, outcome })?;
    line.push(b'\n');
    stream.write_all(&line)
}

/// Returns the caller's user id, from `SO_PEERCRED`.
fn peer_uid(stream: &UnixStream) -> io::Result<u32> {
    Ok(rustix::net::sockopt::socket_peercred(stream)?.uid.as_raw())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_parsed_or_refused_with_its_cause() {
        let parse = |line: &str| parse_request(line.as_bytes()).map_err(|error| error.to_string());
        let known = r#"{"version":1,"verb":"backup.new_password","arguments":3}"#;
        assert_eq!(parse(known), Ok((Verb::BackupNewPassword, Value::from(3))));

        for (line, cause) in [
            ("status", "not a request"),
            (r#"{"version":3,"verb":"status"}"#, "version 2 of the control protocol, not 3"),
            (r#"{"version":1,"verb":"later"}"#, r#"does not support the request "later""#),
        ] {
            assert!(parse(line).unwrap_err().contains(cause), "{line}");
        }
    }
}
