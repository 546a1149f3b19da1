//! The steps of a restore in place: its checks, the restore, and the search for leftovers.

use super::Args;
use crate::admin::{Daemon, ReadHeader};
use crate::backup::io::mount_points::{is_mount_point, is_mounted_with_data};
use crate::backup::model::entry::is_name;
use crate::backup::model::origin::Scope;
use crate::backup::restore::{
    Details, InPlace, Leftover, Restore, Restored, Sweep, SweepMode, check_unused,
};
use crate::cli::backup::this_host;
use crate::cli::print_error;
use crate::cluster::mounted_inode::MountedInode;
use crate::error::Error;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Restores among existing files, or makes a dry run of either kind of restore.
pub(super) fn run(
    daemon: &Daemon,
    args: &Args,
    header: &ReadHeader,
    body: &mut dyn Read,
    dest: &Path,
    restore: Restore<'_>,
) -> Result<(Restored, Vec<Leftover>), Error> {
    let details = header.provenance.details.as_ref().filter(|_| args.in_place);
    if args.in_place && details.is_none() {
        return Err(Error::Other("the daemon's reply does not describe the snapshots".into()));
    }

    let mut to = destination(args, header, dest)?;
    let saved = header.path.as_ref().or(header.origin.as_ref());
    let top: PathBuf = saved.map_or(Path::new("/"), |path| path).components().collect();
    let is_original = is_same_place(&to, &top);
    if let Some(details) = details.filter(|_| is_original && !args.allow_other_host) {
        check_host(daemon, args, header, details, &top)?;
    }
    let mut is_linked = false;
    if args.in_place && is_original {
        check_volumes(args, header, &top)?;
        if let Some(real) = scopes(header).find_map(|scope| behind_link(scope, header, &top)) {
            to = real;
            is_linked = true;
        }
    }
    if let Some(details) = details.filter(|_| args.delete) {
        check_deletion(header, details, &to, &top).map_err(|why| {
            Error::Other(format!("cannot use --delete, and nothing was changed: {why}"))
        })?;
    }

    args.create_directory(header, dest)?;
    let parents = details.map_or(Ok(Vec::new()), |details| details.receive_parents(body))?;
    let daemons = if args.in_place { this_host::local_daemons(daemon) } else { Vec::new() };
    let directories = Vec::from_iter(daemons.iter().map(|it| it.data.clone()));
    let mut spared = Vec::new();
    let settings = InPlace {
        in_use: &directories,
        placeholders: placeholders(header, &top, &to),
        spared: &mut spared,
        overwrite: args.overwrite,
        keeps_directories: !args.include.is_empty(),
        // Elsewhere, a missing directory is more likely a typing error.
        parents: if is_original && !is_linked { parents } else { Vec::new() },
    };
    let restored = restore.in_place(body, &to, settings)?;
    for directory in spared {
        print_error(format!("{} is not restored: it belongs to keepfs", directory.display()));
    }
    if args.in_place && !header.is_directory {
        warn_of_journals(&to);
    }

    let Some(Details { sources, .. }) = details else {
        return Ok((restored, Vec::new()));
    };
    let mode = sweep_mode(args, &restored);
    let in_use =
        Vec::from_iter(daemons.into_iter().flat_map(|it| it.key.into_iter().chain([it.data])));
    let sweep = Sweep { mode, sources, filter: &args.filter(), top: &top, in_use: &in_use };
    Ok((restored, sweep.run(body, &to)?))
}

fn sweep_mode(args: &Args, restored: &Restored) -> SweepMode {
    match args.delete {
        // A leftover may be the only copy of a file that could not be restored.
        true if !restored.missing.is_empty() => {
            print_error("nothing is deleted, because the restore is incomplete");
            SweepMode::Report
        }
        true if args.dry_run => SweepMode::DryRun,
        true => SweepMode::Delete,
        false => SweepMode::Report,
    }
}

/// Returns where the skipped mount points below `top` go, if that is restored as `to`.
fn placeholders(header: &ReadHeader, top: &Path, to: &Path) -> BTreeSet<String> {
    let top = top.to_string_lossy();
    let saved = scopes(header).flat_map(|scope| &scope.placeholders);

    let below = saved.filter_map(|path| path.strip_prefix(&*top).ok());
    below.map(|path| to.join(path).to_string_lossy().into_owned()).collect()
}

fn scopes(header: &ReadHeader) -> impl Iterator<Item = &Scope> {
    let sources = header.provenance.details.iter().flat_map(|details| &details.sources);
    sources.filter_map(|source| source.scope.as_ref())
}

/// Returns where the backup found `top`, if it followed a link that still leads there.
fn behind_link(scope: &Scope, header: &ReadHeader, top: &Path) -> Option<PathBuf> {
    let nested = || Some((top, scope.target_of(&header.manifest.run.as_ref()?.paths, top)?));
    let (root, real) = scope.linked_root(top).or_else(nested)?;
    let led_to = root.read_link().map_or(root.to_owned(), |target| root.with_file_name(target));

    let is_same = root.canonicalize().is_ok_and(|it| it == real) || is_same_place(&led_to, real);
    is_same.then(|| moved(top, root, real))
}

/// Returns the links below `top` through which a backup has saved a file elsewhere. A restore of
/// `top` brings back only the link.
pub(super) fn links_leading_out<'a>(header: &'a ReadHeader, top: &Path) -> Vec<&'a Path> {
    let asked = header.manifest.run.as_ref().map_or(&[][..], |run| &run.paths);
    let mut links = Vec::new();

    for scope in scopes(header) {
        let roots = scope.roots.iter().filter_map(|it| Some((&*it.path, it.real.as_deref()?)));
        let roots = roots.filter(|(_, real)| scope.named.iter().any(|named| named == real));
        let nested = asked.iter().map(Path::new);
        let nested = nested.filter_map(|it| Some((it, scope.target_of(asked, it)?)));

        let outward = roots.chain(nested).filter(|(_, real)| !real.starts_with(top));
        links.extend(outward.map(|(link, _)| link).filter(|it| it.starts_with(top) && *it != top));
    }

    links.sort();
    links.dedup();
    links
}

fn moved(path: &Path, from: &Path, to: &Path) -> PathBuf {
    to.iter().chain(path.iter().skip(from.iter().count())).collect()
}

/// Like [`check_volumes`], for a restore that is not in place, if `dest` is the saved path.
pub(super) fn check_volumes_at(args: &Args, header: &ReadHeader, dest: &Path) -> Result<(), Error> {
    let dest = std::path::absolute(dest).map_err(Error::file("find", dest))?;
    match header.origin.as_deref().filter(|top| is_same_place(&dest, top)) {
        Some(top) => check_volumes(args, header, top),
        None => Ok(()),
    }
}

/// Fails if files would go below the mount point of their volume, where it would hide them. Only
/// warns on another host, which has its own disks.
fn check_volumes(args: &Args, header: &ReadHeader, top: &Path) -> Result<(), Error> {
    for scope in scopes(header).filter(|_| !args.allow_unmounted) {
        let top =
            scope.linked_root(top).map_or(top.to_owned(), |(root, real)| moved(top, root, real));
        let holder = scope.volumes.iter().filter(|volume| top.starts_with(volume)).max();
        let inside = scope.volumes.iter().filter(|it| it.starts_with(&top) && **it != top);
        let inside = inside.filter(|volume| !args.filter().excludes(volume, &top));

        for volume in holder.into_iter().chain(inside) {
            // The first test triggers an automount.
            if is_mounted_with_data(volume) || is_mount_point(volume) {
                continue;
            }

            let problem = format!("a volume was mounted at {}, and is not now", volume.display());
            if !(args.dry_run || args.allow_other_host) {
                return Err(Error::Other(format!(
                    "{problem}: mount it, exclude it, or add --allow-unmounted"
                )));
            }
            print_error(problem);
        }
    }
    Ok(())
}

/// Names the journals that SQLite would apply to a restored file. They are outside the target, so
/// they are never deleted.
fn warn_of_journals(file: &Path) {
    for suffix in ["-wal", "-journal"] {
        let mut journal = file.as_os_str().to_owned();
        journal.push(suffix);
        if Path::new(&journal).exists() {
            print_error(format!(
                "{} stays, and can undo this restore: restore its directory with --delete",
                journal.display()
            ));
        }
    }
}

/// Returns the absolute path that the first entry gets.
pub(super) fn destination(args: &Args, header: &ReadHeader, dest: &Path) -> Result<PathBuf, Error> {
    let mut to = dest.to_owned();
    let is_directory = dest.is_dir() || args.needs_directory(header) && !args.dry_run;
    if args.dest.is_some() && !header.is_directory && is_directory && is_name(&header.name) {
        to.push(OsStr::from_bytes(&header.name));
    }
    if !args.in_place {
        check_unused(&to, &shell_words::quote(&args.target))?;
        // Such a restore follows the links in DEST.
        let in_real_parent = || Some(to.parent()?.canonicalize().ok()?.join(to.file_name()?));
        to = to.canonicalize().ok().or_else(in_real_parent).unwrap_or(to);
    }

    Ok(std::path::absolute(&to).map_err(Error::file("find", &to))?.components().collect())
}

/// Returns whether two absolute paths name the same entry, however they are spelled.
pub(super) fn is_same_place(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let is_same_directory =
        |one: &Path, other: &Path| one.is_dir() && identity(one) == identity(other);
    let has_same_name = one.file_name() == other.file_name();
    let parents = one.parent().zip(other.parent()).filter(|_| has_same_name);

    one == other
        || is_same_directory(one, other)
        || parents.is_some_and(|(one, other)| is_same_directory(one, other))
}

/// Fails if the files are another host's. A dry run only warns.
fn check_host(
    daemon: &Daemon,
    args: &Args,
    header: &ReadHeader,
    details: &Details,
    top: &Path,
) -> Result<(), Error> {
    let Some(mismatch) = this_host::mismatch(daemon, header, details)? else { return Ok(()) };
    let message = format!(
        "{mismatch}. If that is another host, run the command there, or give another DEST. If this \
         host replaces it, or was renamed, add --allow-other-host to restore into its own {}",
        top.display()
    );

    if args.dry_run {
        print_error(message);
        return Ok(());
    }
    Err(Error::Other(message))
}

/// Fails unless the snapshots show which files did not exist when they were made.
fn check_deletion(
    header: &ReadHeader,
    details: &Details,
    to: &Path,
    top: &Path,
) -> Result<(), String> {
    if top.ancestors().skip(1).any(|above| is_same_place(to, above)) {
        return Err(format!(
            "DEST is above {0}, so that all else in it would be deleted: give {0} itself",
            top.display()
        ));
    }

    if !header.provenance.is_complete() {
        return Err("a snapshot lacks some files, or cannot be read".into());
    }
    if details.sources.is_empty() {
        return Err("the target has only dumps".into());
    }

    for source in &details.sources {
        if let Some(flaw) = &source.flaw {
            return Err(format!("{} is {flaw}", source.snapshot));
        }
        if source.scope.is_none() {
            return Err(format!(
                "{} does not record what its backup left out; without --delete, the restore lists \
                 the files that it lacks",
                source.snapshot
            ));
        }
    }
    match MountedInode::at(to) {
        Some(_) => Err("a backup of a path in keepfs has no tickets or ephemeral files: use \
                        `keepfs tree restore --delete`"
            .into()),
        None => Ok(()),
    }
}
