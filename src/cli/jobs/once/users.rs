//! Handles a job name that both root and an ordinary user run.
//!
//! The owner of a job's file can block the job or record it as done, so a user never writes root's
//! file. If root owns `NAME`, the user's runs are recorded in `NAME@UID`. A user waits for root's
//! runs and counts them. Root does the same for users only when started interactively, so that no
//! user can suppress a job in root's crontab.

use crate::cli::access::{Attribute, JobAccess, Stat};
use crate::client::unsquashed;
use crate::cluster::job_runs::Records;
use crate::error::Error;
use rustix::process::{getegid, geteuid, getgroups};
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};

/// The files of one job name.
pub struct JobFiles<'a> {
    access: &'a dyn JobAccess,
    /// The file that this process locks and writes.
    pub own: PathBuf,
    /// The files of other users whose runs count too.
    others: Vec<PathBuf>,
}

/// Returns whether a person started this process, through sudo or on a terminal.
pub fn is_interactive() -> bool {
    std::env::var_os("SUDO_UID").is_some() || File::open("/dev/tty").is_ok()
}

/// Returns the path at or below which [`JobFiles`] looks for files beside the main one.
pub fn also_read(path: &Path) -> Option<PathBuf> {
    match geteuid().as_raw() {
        0 => path.parent().filter(|_| is_interactive()).map(Path::to_owned),
        uid => Some(user_path(path, uid)),
    }
}

impl<'a> JobFiles<'a> {
    /// Chooses the files for the current user, given the job's main file at `path`.
    pub fn of(path: PathBuf, access: &'a dyn JobAccess) -> JobFiles<'a> {
        let mut files = JobFiles { access, own: path.clone(), others: Vec::new() };
        let uid = geteuid().as_raw();
        if uid == 0 {
            files.others = if is_interactive() { files.user_files() } else { Vec::new() };
            return files;
        }
        let root_file = files.file_info(&path).filter(|it| it.uid == 0);
        let user_file = user_path(&path, uid);
        let has_own = files.file_info(&user_file).is_some_and(|it| it.uid == uid);
        if has_own || root_file.as_ref().is_some_and(|it| !may_write(it)) {
            files.own = user_file;
            files.others.extend(root_file.map(|_| path));
        }
        files
    }

    /// Fails for a user who cannot read root's file, and so would not count its runs.
    pub fn check_readable(&self) -> Result<(), Error> {
        for path in self.others.iter().filter(|_| !geteuid().is_root()) {
            self.access.read(path).map_err(Error::file("read root's runs in", path))?;
        }
        Ok(())
    }

    /// Lets users read root's new file, whatever root's umask is.
    pub fn share_new(&self) -> Result<(), Error> {
        match self.access.stat(&self.own, true).ok().filter(|_| geteuid().is_root()) {
            Some(file) if file.uid == 0 && file.size == 0 && file.mode & 0o004 == 0 => self
                .access
                .set_mode(&self.own, file.mode | 0o044)
                .map_err(Error::file("change the mode of", &self.own)),
            _ => Ok(()),
        }
    }

    /// Returns whether another user's run holds its lock with a fencing token older than `token`.
    /// Of two runs that count each other, only the later one waits.
    pub fn is_running_elsewhere(&self, token: u64) -> bool {
        let tokens =
            self.others.iter().filter_map(|it| self.access.attribute(it, Attribute::Token));
        tokens.flat_map(|other| other.parse::<u64>()).any(|other| other < token)
    }

    /// Returns the other users' records, skipping unreadable files.
    pub fn other_records(&self) -> Vec<Records> {
        let texts = self.others.iter().filter_map(|path| self.access.read(path).ok());
        texts.map(|text| Records::parse(&text)).collect()
    }

    /// Returns the `NAME@UID` files whose owner matches the uid in their name.
    fn user_files(&self) -> Vec<PathBuf> {
        let directory = self.own.parent().unwrap_or(&self.own);
        let names = self.access.names(directory).unwrap_or_default();
        let of_user = |name: OsString| {
            let uid = name.to_string_lossy().rsplit_once('@')?.1.parse().ok()?;
            let path = user_path(&self.own, uid);
            (path.file_name() == Some(&name) && self.file_info(&path)?.uid == uid).then_some(path)
        };
        names.into_iter().filter_map(of_user).collect()
    }

    /// Returns a regular file's attributes, with the user who created it.
    fn file_info(&self, path: &Path) -> Option<Stat> {
        let file = self.access.stat(path, false).ok().filter(|it| it.is_file)?;
        let squashes = self.access.squashes_root(path) && geteuid().as_raw() != file.uid;
        Some(Stat { uid: unsquashed(file.uid, squashes), ..file })
    }
}

fn user_path(path: &Path, uid: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!("@{uid}"));
    name.into()
}

/// Returns whether this user may write another user's file. Uses only the mode, so that hosts with
/// and without a mount choose the same file.
fn may_write(file: &Stat) -> bool {
    let mut groups = getgroups().unwrap_or_default().into_iter().chain([getegid()]);
    let bit = if groups.any(|group| group.as_raw() == file.gid) { 0o020 } else { 0o002 };
    file.mode & bit != 0
}
