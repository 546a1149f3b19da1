//! Reads and writes the text files under `/backup`, through which daemons report to operators and
//! coordinate with each other.

use crate::backup::catalog::text_files;
use crate::backup::error::attempt_of;
use crate::backup::strategy::task::Task;
use crate::backup::strategy::{self, Fault, parse_tasks};
use crate::backup::transfer::peers::is_backup_running;
use crate::cluster::{Cluster, Failure};
use crate::error::Error;
use crate::tree::{
    Command, Create, Ino, Kind, NewNode, RenameMode, Reply, Vacancies, Write, WritePosition,
};
use crate::util::random;
use crossbeam_channel::{Receiver, bounded, never, select};
use jiff::Timestamp;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const STRATEGIES: &str = "/backup/strategy/";
/// How long a stopping daemon waits for a reply. The other replicas may have stopped already.
const SHUTDOWN_REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A backup node: a directory in `/backup/node`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub directory: Ino,
    pub name: String,
}

/// Access to `/backup` in the replicated tree. Reads are local, and writes block until the cluster
/// replies.
///
/// The second field signals that the daemon is stopping.
#[derive(Clone)]
pub struct BackupDir(pub Arc<dyn Cluster>, Receiver<()>);

impl BackupDir {
    /// Creates a handle that waits for each reply without a limit.
    pub fn new(cluster: Arc<dyn Cluster>) -> BackupDir {
        BackupDir(cluster, never())
    }

    /// Creates a handle that waits at most `SHUTDOWN_REPLY_TIMEOUT` for a reply once `stopping`
    /// fires.
    pub fn with_shutdown(cluster: Arc<dyn Cluster>, stopping: Receiver<()>) -> BackupDir {
        BackupDir(cluster, stopping)
    }

    /// Returns all registered nodes.
    pub fn nodes(&self) -> Vec<Node> {
        let entries = self.list(Ino::BACKUP_NODE).into_iter();
        entries
            .map(|(directory, name)| Node { directory, name })
            .filter(|it| self.is_node(it))
            .collect()
    }

    /// Returns whether an entry of `/backup/node` is a registered node.
    pub(crate) fn is_node(&self, entry: &Node) -> bool {
        let tree = self.0.tree();
        tree.attributes(entry.directory).is_some_and(|found| found.kind == Kind::Directory)
            && !text_files::is_remnant(&tree, entry.directory)
    }

    pub fn node(&self, name: &str) -> Option<Node> {
        let directory = self.0.tree().lookup(Ino::BACKUP_NODE, name.as_bytes()).ok()?;
        Some(Node { directory, name: name.to_owned() })
    }

    /// Returns the entries of a directory whose names are valid UTF-8.
    pub fn list(&self, directory: Ino) -> Vec<(Ino, String)> {
        // A deleted directory counts as empty.
        text_files::entries(&self.0.tree(), directory).unwrap_or_default()
    }

    /// Returns a file's content, or `None` if it does not exist.
    pub fn read(&self, directory: Ino, name: &str) -> Option<Vec<u8>> {
        let found = self.0.tree().lookup(directory, name.as_bytes()).ok()?;
        self.content(found)
    }

    pub fn content(&self, ino: Ino) -> Option<Vec<u8>> {
        text_files::content(&self.0.tree(), ino).ok()
    }

    /// Returns the name of the host that runs a node's backups.
    pub fn host(&self, node: &Node) -> Option<String> {
        text_files::host(&self.0.tree(), node.directory)
    }

    fn has_harmful_fence(&self, node: &Node) -> bool {
        let tree = self.0.tree();
        let backup = tree.lookup(node.directory, b"backup").ok();
        let directory =
            backup.filter(|it| tree.attributes(*it).is_some_and(|it| it.is_directory()));

        tree.is_fenced(directory.unwrap_or(node.directory))
    }

    /// Parses a node's `strategy`, and returns its valid tasks and its errors.
    pub fn tasks(&self, node: &Node) -> (Vec<Task>, Vec<Fault>) {
        if self.has_untrusted_owner(node) {
            let why =
                "the file and its directory must be owned by root or by the daemon's user".into();
            return (Vec::new(), vec![Fault { line: 1, why }]);
        }
        if self.has_harmful_fence(node) {
            let why = "a fence covers the node or its `backup` directory, so keepfs cannot record \
                       failures there: remove it with `keepfs role --no-fence`. Only a `backup` \
                       that is a file can have one";
            return (Vec::new(), vec![Fault::new(1, why.to_owned())]);
        }

        let text = self.read(node.directory, "strategy").unwrap_or_default();
        let find = |name: &str| self.read(Ino::BACKUP_STRATEGY, name);
        let (mut valid, mut faults) = (Vec::new(), Vec::new());
        for task in parse_tasks(&text, &find) {
            match task {
                Ok(task) => valid.push(task),
                Err(fault) => faults.push(fault),
            }
        }
        if let Some(fault) = self.observer_fault(node, &valid) {
            return (Vec::new(), vec![fault]);
        }
        faults.extend(self.missing_lines(node));
        (valid, faults)
    }

    /// Returns the tasks whose `keep` rules a prune applies, or none if the node's `strategy` has
    /// any error: the snapshots of an invalid or missing line must not fall under another line's
    /// rule.
    pub fn retention_rules(&self, node: &Node) -> Vec<Task> {
        let (tasks, faults) = self.tasks(node);
        if faults.is_empty() { self.reviewed_rules(node, &tasks) } else { Vec::new() }
    }

    /// Returns whether a node's `strategy` or its directory belongs to a user other than root and
    /// the daemon's. A strategy runs commands and reads files with the daemon's privileges.
    fn has_untrusted_owner(&self, node: &Node) -> bool {
        let observer = self.host(node).and_then(|host| self.binding(&host));
        let daemon = observer.map_or_else(|| rustix::process::geteuid().as_raw(), |it| it.uid);
        let (tree, trusted) = (self.0.tree(), [0, daemon]);
        let is_untrusted =
            |ino| tree.attributes(ino).is_some_and(|inode| !trusted.contains(&inode.uid));
        let file = tree.lookup(node.directory, b"strategy");
        file.is_ok_and(|file| is_untrusted(file) || is_untrusted(node.directory))
    }

    /// Returns one of a node's files as text, which is empty if the file is missing.
    pub(crate) fn read_text(&self, node: &Node, name: &str) -> String {
        String::from_utf8_lossy(&self.read(node.directory, name).unwrap_or_default()).into_owned()
    }

    /// Returns the modification time of the node's `strategy`, or the epoch if there is none.
    pub fn strategy_mtime(&self, node: &Node) -> Timestamp {
        let tree = self.0.tree();
        let found = tree.lookup(node.directory, b"strategy").ok();
        let at = found.and_then(|ino| tree.attributes(ino)).map(|found| found.mtime);
        let at = at.and_then(|at| Timestamp::new(at.seconds(), at.nanoseconds() as i32).ok());
        at.unwrap_or(Timestamp::UNIX_EPOCH)
    }

    /// Records the replicas that lack a successor. A cluster that never had any gets no file.
    pub(crate) fn put_vacancies(&self, names: Vec<String>, voters: usize) -> Result<(), Error> {
        if names.is_empty() && self.read(Ino::BACKUP, Vacancies::FILE).is_none() {
            return Ok(());
        }
        self.put(Ino::BACKUP, Vacancies::FILE, Vacancies::new(names, voters).to_text().as_bytes())
    }

    /// Returns the sorted names of all members.
    pub fn replicas(&self) -> Vec<String> {
        let tree = self.0.tree();
        let mut names: Vec<_> = tree.members().iter().map(|member| member.name.clone()).collect();
        names.sort();
        names
    }

    /// Returns whether `me` is the first active replica by name. That replica does the cluster-wide
    /// work.
    pub fn is_coordinator(&self, me: &str) -> bool {
        self.replicas()
            .iter()
            .find(|replica| self.is_active(replica))
            .is_some_and(|first| first == me)
    }

    /// Returns whether a replica's backup service, or an observer's agent, is running.
    pub fn is_active(&self, replica: &str) -> bool {
        self.scheduler_of(replica).is_some() || is_backup_running(&self.0.tree(), replica)
    }

    /// Returns the first error in `text` as the content of `path`, which is a strategy file or a
    /// node's `strategy`.
    pub fn fault(&self, path: &str, text: &[u8]) -> Option<Fault> {
        strategy::fault_at(path, text, &|name| self.read(Ino::BACKUP_STRATEGY, name))
    }

    /// Returns whether `path` is a node's `strategy` and the next write may still complete `text`.
    pub fn is_unfinished(&self, path: &str, text: &[u8]) -> bool {
        !path.starts_with(STRATEGIES)
            && strategy::is_unfinished(text, &|name| self.read(Ino::BACKUP_STRATEGY, name))
    }

    /// Sets a file's content, creating the file if needed. An existing file is updated atomically,
    /// and only if it differs.
    pub fn put(&self, directory: Ino, name: &str, text: &[u8]) -> Result<(), Error> {
        self.put_with_mode(directory, name, text, 0o644)
    }

    /// Like [`BackupDir::put`], with the mode that a new file gets.
    pub(crate) fn put_with_mode(
        &self,
        directory: Ino,
        name: &str,
        text: &[u8],
        mode: u32,
    ) -> Result<(), Error> {
        let found = self.0.tree().lookup(directory, name.as_bytes());
        let ino = match found {
            Ok(ino) if self.content(ino).as_deref() == Some(text) => return Ok(()),
            Ok(ino) => ino,
            Err(_) => self.create(directory, name, mode)?,
        };
        self.overwrite(ino, text)
    }

    /// Replaces a file with a new inode of the same owner and mode. Open handles, and the kernel's
    /// inode lock, stay with the old inode.
    pub fn replace_inode(&self, directory: Ino, name: &str, text: &[u8]) -> Result<(), Error> {
        let old = self.0.tree().lookup(directory, name.as_bytes()).ok();
        let old = old.and_then(|ino| self.0.tree().attributes(ino));
        let temp_name = format!(".{name}.{}", random::suffix()?);
        let ino = self.create(directory, &temp_name, old.map_or(0o644, |old| old.mode))?;
        self.overwrite(ino, text)?;
        if let Some(old) = old {
            let owner = crate::tree::SetAttributes {
                uid: Some(old.uid),
                gid: Some(old.gid),
                ..Default::default()
            };
            self.submit(Command::SetAttributes { ino, set: owner })?;
        }
        self.submit(Command::Rename {
            from: directory,
            name: temp_name.into_bytes().into(),
            to: directory,
            new_name: name.as_bytes().into(),
            how: RenameMode::Replace,
        })
        .map(drop)
    }

    /// Creates a request file with a random name. It is deleted when this daemon's session ends.
    pub fn create_request(&self, text: &[u8]) -> Result<Ino, Error> {
        let ino = self.create(Ino::BACKUP_ORDERS, &random::suffix()?, 0o600)?;
        self.overwrite(ino, text)?;
        Ok(ino)
    }

    /// Deletes a file created by [`Self::create_request`], without waiting for the result.
    pub fn remove_request(&self, ino: Ino) {
        let name = self.list(Ino::BACKUP_ORDERS).into_iter().find(|(posted, _)| *posted == ino);
        if let (Some((_, name)), Some(session)) = (name, self.0.session()) {
            let command =
                Command::Unlink { parent: Ino::BACKUP_ORDERS, name: name.into_bytes().into() };
            // If this fails, the file is deleted when the session ends.
            self.0.submit(session, command, Box::new(|_| ()));
        }
    }

    /// Replaces the content of an existing file atomically.
    pub fn overwrite(&self, ino: Ino, text: &[u8]) -> Result<(), Error> {
        let write =
            Write { ino, place: WritePosition::Replace(0), data: text.into(), clear_set_id: false };
        self.submit(Command::Write(write)).map(drop)
    }

    fn create(&self, parent: Ino, name: &str, mode: u32) -> Result<Ino, Error> {
        let reply = self.submit(Command::Create(new_file(parent, name, mode)))?;
        match reply {
            Reply::Created { ino, .. } => Ok(ino),
            _ => Err(Error::Backup("unexpected reply to a create command".into())),
        }
    }

    pub fn submit(&self, command: Command) -> Result<Reply, Error> {
        let session = self.wait(|done| self.0.await_session(done))?;
        self.wait(|done| self.0.submit(session, command, done))
    }

    /// Waits until the local tree has every change that was committed before this call.
    pub fn catch_up(&self) -> Result<(), Error> {
        self.wait(|done| self.0.barrier(done)).map(drop)
    }

    /// Starts an asynchronous cluster call and blocks until its callback runs.
    fn wait<T: Send + 'static>(
        &self,
        start: impl FnOnce(Box<dyn FnOnce(Result<T, Failure>) + Send>),
    ) -> Result<T, Error> {
        let (sender, receiver) = bounded(1);
        start(Box::new(move |answer| drop(sender.send(answer))));
        let reply = select! {
            recv(receiver) -> answer => answer.ok(),
            recv(self.1) -> _ => receiver.recv_timeout(SHUTDOWN_REPLY_TIMEOUT).ok(),
        };
        reply.unwrap_or(Err(Failure::Stopping)).map_err(write_error)
    }
}

/// Builds the command that creates a file.
pub fn new_file(parent: Ino, name: &str, mode: u32) -> Create {
    let name = name.as_bytes().into();
    Create { parent, name, node: NewNode::File, mode, uid: 0, gid: 0, ticket: None, wait: false }
}

fn write_error(failure: Failure) -> Error {
    let errno = failure.errno_by_name();
    Error::file(attempt_of("write under", failure), "/backup")(io::Error::from_raw_os_error(errno))
}
