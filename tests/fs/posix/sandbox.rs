//! Runs operations in a directory, and renders their results as text that can be compared.

use super::operation::{Operation, SLOTS};
use crate::support::system;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{
    DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, symlink,
};
use std::path::{Path, PathBuf};

/// The timestamp, in seconds, that files are backdated to so that a later change of mtime shows.
const BACKDATED: i64 = 1_000_000_000;

/// A directory under test and the files that are open in it.
pub struct Sandbox {
    /// The same directory on each host.
    roots: Vec<PathBuf>,
    /// The directory on the host of the current operation.
    root: PathBuf,
    open: Vec<Option<File>>,
}

/// Renders a result: the value through `render`, or the error message.
fn describe<T>(result: io::Result<T>, render: impl FnOnce(T) -> String) -> String {
    match result {
        Ok(value) => render(value),
        Err(error) => format!("{error}"),
    }
}

fn describe_unit(result: io::Result<()>) -> String {
    describe(result, |()| "done".into())
}

/// Renders the attributes to compare. Omits a directory's size, which differs between filesystems.
fn attributes(stat: &fs::Metadata) -> String {
    let size = if stat.is_dir() { 0 } else { stat.len() };
    let (mode, links, uid, gid) = (stat.mode(), stat.nlink(), stat.uid(), stat.gid());
    format!("mode {mode:o}, {links} links, {uid}:{gid}, {size} bytes")
}

fn digest(bytes: &[u8]) -> String {
    let sum = bytes
        .iter()
        .fold(7_u64, |sum, byte| sum.wrapping_mul(1_000_003).wrapping_add(u64::from(*byte)));
    format!("{} bytes, {sum:x}", bytes.len())
}

/// Reads a file as `tar -S` does, skipping holes. Filesystems may report different holes, but no
/// hole may contain data.
fn read_sparse(file: &File) -> io::Result<Vec<u8>> {
    let (mut bytes, mut hole) = (vec![0; file.metadata()?.len() as usize], 0);
    file.read_at(&mut [0], 0)?;
    while let Ok(data) = system::seek(file, hole, libc::SEEK_DATA) {
        hole = system::seek(file, data, libc::SEEK_HOLE)?;
        file.read_exact_at(&mut bytes[data as usize..hole as usize], data as u64)?;
    }
    Ok(bytes)
}

/// Copies a range within one file. The `fstat` first makes the kernel refresh the file's size.
fn copy(file: &File, mut from: u64, mut to: u64, length: usize) -> io::Result<usize> {
    file.metadata()?;
    Ok(rustix::fs::copy_file_range(file, Some(&mut from), file, Some(&mut to), length)?)
}

/// Returns `root` and every path below it.
fn walk(root: &Path) -> Vec<PathBuf> {
    let mut paths = vec![root.to_owned()];
    let mut seen = 0;
    while let Some(path) = paths.get(seen).cloned() {
        seen += 1;
        if fs::symlink_metadata(&path).is_ok_and(|stat| stat.is_dir()) {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    paths
}

impl Sandbox {
    /// Creates the sandbox in a subdirectory of `bases`, so that `..` has the same contents in
    /// every sandbox.
    pub fn new(bases: &[PathBuf]) -> Sandbox {
        let roots: Vec<PathBuf> = bases.iter().map(|base| base.join("world")).collect();
        let root = roots[0].clone();
        for directory in ["", "a", "b", "a/b"] {
            fs::create_dir(root.join(directory)).unwrap();
        }
        Sandbox { roots, root, open: (0..SLOTS).map(|_| None).collect() }
    }

    /// Runs `operation` on the mount of `host`, and returns the rendered result.
    pub fn run(&mut self, host: usize, operation: &Operation) -> String {
        self.root.clone_from(&self.roots[host]);
        match operation {
            Operation::Open { .. }
            | Operation::Close { .. }
            | Operation::Read { .. }
            | Operation::Write { .. }
            | Operation::Append { .. }
            | Operation::SetLength { .. }
            | Operation::Allocate { .. }
            | Operation::SeekEnd { .. }
            | Operation::Map { .. }
            | Operation::ReadSparse { .. }
            | Operation::Copy { .. }
            | Operation::StatOpen { .. } => self.run_file_operation(operation),
            _ => self.run_name_operation(operation),
        }
    }

    fn run_file_operation(&mut self, operation: &Operation) -> String {
        let (Operation::Open { slot, .. }
        | Operation::Close { slot }
        | Operation::Read { slot, .. }
        | Operation::Write { slot, .. }
        | Operation::Append { slot, .. }
        | Operation::SetLength { slot, .. }
        | Operation::Allocate { slot, .. }
        | Operation::SeekEnd { slot }
        | Operation::Map { slot }
        | Operation::ReadSparse { slot }
        | Operation::Copy { slot, .. }
        | Operation::StatOpen { slot }) = operation
        else {
            unreachable!("dispatched by run");
        };
        if let Operation::Open { path, flags, mode, .. } = operation {
            let opened = self.open(path, *flags, *mode);
            return describe(opened, |file| {
                self.open[*slot] = file;
                "opened".into()
            });
        }
        let Some(file) = &mut self.open[*slot] else { return "not open".into() };
        match operation {
            Operation::Read { offset, length, .. } => {
                let mut bytes = vec![0; *length];
                describe(file.read_at(&mut bytes, *offset), |read| digest(&bytes[..read]))
            }
            Operation::Write { offset, data, .. } => {
                describe(file.write_at(data, *offset), |written| format!("{written} written"))
            }
            Operation::Append { data, .. } => {
                let end = system::seek(file, 0, libc::SEEK_END);
                let written = end.and_then(|_| file.write(data));
                describe(written, |written| format!("{written} written"))
            }
            Operation::SetLength { length, .. } => describe_unit(file.set_len(*length)),
            Operation::Allocate { mode, offset, length, .. } => {
                describe_unit(system::fallocate(file, *mode, *offset, *length))
            }
            Operation::SeekEnd { .. } => {
                describe(system::seek(file, 0, libc::SEEK_END), |end| format!("at {end}"))
            }
            Operation::Map { .. } => {
                describe(system::Mapping::new(file, libc::MAP_SHARED), |map| digest(&map.bytes()))
            }
            Operation::ReadSparse { .. } => describe(read_sparse(file), |bytes| digest(&bytes)),
            Operation::Copy { from, to, length, .. } => {
                describe(copy(file, *from, *to, *length), |copied| format!("{copied} copied"))
            }
            Operation::StatOpen { .. } => describe(file.metadata(), |stat| attributes(&stat)),
            _ => {
                self.open[*slot] = None;
                "closed".into()
            }
        }
    }

    /// Opens `path`. Returns `None` for anything but a regular file, since directories are tested
    /// by path.
    fn open(&self, path: &str, flags: i32, mode: u32) -> io::Result<Option<File>> {
        let mut options = OpenOptions::new();
        let access = flags & libc::O_ACCMODE;
        options.read(access != libc::O_WRONLY).write(access != libc::O_RDONLY);
        // Never wait for the other end of a fifo.
        options.mode(mode).custom_flags(flags & !libc::O_ACCMODE | libc::O_NONBLOCK);
        let file = options.open(self.root.join(path))?;
        if flags & libc::O_TRUNC != 0 && file.metadata()?.is_file() {
            // Until the first write, only the opener sees the truncation. `fsync` applies it for
            // all.
            file.sync_all()?;
        }
        Ok(file.metadata()?.is_file().then_some(file))
    }

    fn run_name_operation(&self, operation: &Operation) -> String {
        let resolve = |path: &String| self.root.join(path);
        match operation {
            Operation::Truncate { path, length } => {
                describe_unit(system::truncate(&resolve(path), *length))
            }
            Operation::Stat { path } => {
                describe(fs::symlink_metadata(resolve(path)), |stat| attributes(&stat))
            }
            Operation::List { path } => describe(fs::read_dir(resolve(path)), |listing| {
                let name = |entry: io::Result<fs::DirEntry>| describe(entry, |e| format!("{e:?}"));
                let prefix = self.root.display().to_string();
                let mut names: Vec<String> = listing.map(name).collect();
                names.sort();
                names.join(" ").replace(&prefix, "")
            }),
            Operation::MakeDirectory { path, mode } => {
                describe_unit(DirBuilder::new().mode(*mode).create(resolve(path)))
            }
            Operation::MakeFifo { path } => {
                describe_unit(system::mknod(&resolve(path), libc::S_IFIFO | 0o644, 0))
            }
            Operation::RemoveDirectory { path } => describe_unit(fs::remove_dir(resolve(path))),
            Operation::Remove { path } => describe_unit(fs::remove_file(resolve(path))),
            Operation::Rename { from, to, flags } => {
                let renamed = system::rename(&resolve(from), &resolve(to), *flags);
                describe_unit(renamed.inspect(|()| self.look_up_everywhere()))
            }
            Operation::Link { from, to } => {
                describe_unit(fs::hard_link(resolve(from), resolve(to)))
            }
            Operation::Symlink { target, path } => describe_unit(symlink(target, resolve(path))),
            Operation::ReadLink { path } => {
                describe(fs::read_link(resolve(path)), |target| target.display().to_string())
            }
            _ => self.run_metadata_operation(operation),
        }
    }

    fn run_metadata_operation(&self, operation: &Operation) -> String {
        let resolve = |path: &String| self.root.join(path);
        match operation {
            Operation::ChangeMode { path, mode } => {
                describe_unit(fs::set_permissions(resolve(path), Permissions::from_mode(*mode)))
            }
            Operation::ChangeOwner { path, uid, gid } => {
                describe_unit(chown(resolve(path), Some(*uid), Some(*gid)))
            }
            Operation::SetTimes { path, access, modification } => {
                let set = system::set_times(&resolve(path), *access, *modification);
                let stat = set.and_then(|()| fs::symlink_metadata(resolve(path)));
                describe(stat, |stat| {
                    let given = |(_, nanoseconds): &(i64, i64)| *nanoseconds != libc::UTIME_OMIT;
                    let access = given(access).then(|| (stat.atime(), stat.atime_nsec()));
                    let modification =
                        given(modification).then(|| (stat.mtime(), stat.mtime_nsec()));
                    format!("{access:?} {modification:?}")
                })
            }
            Operation::SetXattr { path, name, value, flags } => {
                describe_unit(system::set_xattr(&resolve(path), name, value, *flags))
            }
            Operation::Xattr { path, name } => {
                describe(system::xattr(&resolve(path), name), |value| digest(&value))
            }
            Operation::Xattrs { path } => describe(system::xattrs(&resolve(path)), |names| {
                let names = String::from_utf8(names).unwrap();
                let mut names: Vec<&str> =
                    names.split('\0').filter(|name| !name.is_empty()).collect();
                names.sort_unstable();
                names.join(" ")
            }),
            Operation::RemoveXattr { path, name } => {
                describe_unit(system::remove_xattr(&resolve(path), name))
            }
            other => unreachable!("{other:?} is dispatched earlier"),
        }
    }

    /// Looks up every path on every host.
    ///
    /// A kernel keeps a directory that is in use under its old parent until the new name is looked
    /// up, which keepfs does about 20 ms later. Until then, renaming it fails with ESTALE on that
    /// host. See "Races on names" in docs/reference/limits/files.md.
    fn look_up_everywhere(&self) {
        for root in &self.roots {
            walk(root);
        }
    }

    /// Sets the atime and mtime of every path to [`BACKDATED`].
    pub fn backdate(&self) {
        for path in walk(&self.root) {
            system::set_times(&path, (BACKDATED, 0), (BACKDATED, 0)).unwrap();
        }
    }

    /// Returns the sorted paths whose mtime has changed since they were backdated.
    pub fn changed(&self) -> String {
        let is_new =
            |path: &PathBuf| fs::symlink_metadata(path).is_ok_and(|stat| stat.mtime() != BACKDATED);
        let mut names: Vec<String> = walk(&self.root)
            .into_iter()
            .filter(is_new)
            .map(|path| format!(", changes {:?}", path.strip_prefix(&self.root).unwrap()))
            .collect();
        names.sort();
        names.concat()
    }

    /// Returns every path with its attributes and a digest of its content, sorted.
    pub fn dump(&self) -> String {
        let mut lines = Vec::new();
        let mut pending = vec![self.root.clone()];
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(&directory).unwrap() {
                let path = entry.unwrap().path();
                let stat = fs::symlink_metadata(&path).unwrap();
                let content = match stat.file_type() {
                    kind if kind.is_file() => digest(&fs::read(&path).unwrap()),
                    kind if kind.is_symlink() => format!("{:?}", fs::read_link(&path).unwrap()),
                    kind if kind.is_dir() => {
                        pending.push(path.clone());
                        String::new()
                    }
                    _ => String::new(),
                };
                let name = path.strip_prefix(&self.root).unwrap().display();
                lines.push(format!("{name}: {} {content}", attributes(&stat)));
            }
        }
        lines.sort();
        lines.join("\n")
    }
}
