//! `keepfs install`: installs the binary and its supporting files on a host or into a package.

use crate::config;
use crate::error::Error;
use crate::util::atomic_file::{self, PRIVATE};
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Install keepfs with its systemd units, mount helper, man pages and shell completions.
///
/// A running daemon and its mount are not affected. It uses the old binary until it is restarted.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs install                                 install on this host, under /usr/local
  keepfs install --root pkg --prefix /usr        stage the files of a package in pkg")]
pub struct Args {
    /// Directory that contains bin, lib and share.
    #[arg(long, value_name = "DIR", default_value = "/usr/local")]
    prefix: PathBuf,
    /// Install into DIR as if it were the root directory, like DESTDIR.
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

/// The name and text of each systemd unit.
const UNITS: [(&str, &str); 2] = [
    ("keepfs.service", include_str!("install/keepfs.service")),
    ("keepfs-mount.service", include_str!("install/keepfs-mount.service")),
];
const TMPFILES_CONFIG: &str = include_str!("install/keepfs.conf");
/// The helpers that mount(8) looks for: one for `-t keepfs`, and one for remounts, because a
/// mounted keepfs has the type `fuse.keepfs`.
const HELPERS: [&str; 2] = ["/sbin/mount.keepfs", "/sbin/mount.fuse.keepfs"];

/// Path of each shell's completion script, relative to `share`.
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/keepfs"),
    (Shell::Zsh, "zsh/site-functions/_keepfs"),
    (Shell::Fish, "fish/vendor_completions.d/keepfs.fish"),
];

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let prefix = std::path::absolute(&args.prefix).map_err(Error::file("find", &args.prefix))?;
    let program = prefix.join("bin/keepfs");
    let under_root = |path: PathBuf| args.root.join(path.strip_prefix("/").unwrap_or(&path));
    let (lib, share) = (prefix.join("lib"), prefix.join("share"));

    let binary = fs::read("/proc/self/exe").map_err(Error::file("read", "/proc/self/exe"))?;
    install_file(&under_root(program.clone()), &binary, 0o755)?;
    for (name, unit) in UNITS {
        let unit = unit.replace("@PROGRAM@", &program.display().to_string());
        install_file(&under_root(lib.join("systemd/system").join(name)), unit.as_bytes(), 0o644)?;
    }
    install_file(
        &under_root(lib.join("tmpfiles.d/keepfs.conf")),
        TMPFILES_CONFIG.as_bytes(),
        0o644,
    )?;
    install_file(
        &under_root(share.join("doc/keepfs/keepfs.toml")),
        config::sample().as_bytes(),
        0o644,
    )?;
    for (shell, path) in COMPLETIONS {
        let mut text = Vec::new();
        clap_complete::generate(shell, &mut crate::cli::Cli::command(), "keepfs", &mut text);
        install_file(&under_root(share.join(path)), &text, 0o644)?;
    }
    for (name, page) in man_pages() {
        let section = name.rsplit('.').next().unwrap_or_default();
        install_file(
            &under_root(share.join(format!("man/man{section}")).join(&name)),
            &page,
            0o644,
        )?;
    }
    HELPERS.iter().try_for_each(|helper| install_symlink(&program, &under_root(helper.into())))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the file name and contents of each man page: the program, every visible subcommand, and
/// the mount helper.
fn man_pages() -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    let mut root = crate::cli::Cli::command().disable_help_subcommand(true);
    root.build();
    add_pages(&root, &mut all);
    all.push(("mount.keepfs.8".to_owned(), render_man_page(super::mount_helper::command(), "8")));
    all
}

fn add_pages(command: &Command, all: &mut Vec<(String, Vec<u8>)>) {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name()).to_owned();
    all.push((format!("{name}.1"), render_man_page(command.clone(), "1")));
    let subcommands = command.get_subcommands().filter(|verb| !verb.is_hide_set());
    subcommands.for_each(|verb| add_pages(verb, all));
}

fn render_man_page(mut command: Command, section: &str) -> Vec<u8> {
    // The synopsis of clap_mangen omits the values of options, so use the one of --help.
    let usage = command.render_usage().to_string();
    let command = command.override_usage(usage.trim_start_matches("Usage: ").to_owned());
    let mut text = Vec::new();
    // Writing to memory cannot fail.
    let _ = clap_mangen::Man::new(command).section(section).render(&mut text);
    text
}

/// Replaces `path` atomically, so that a running binary is not disturbed, and prints the path.
fn install_file(path: &Path, content: &[u8], mode: u32) -> Result<(), Error> {
    let staged = atomic_file::stage(temp_path(path)?, PRIVATE, |file| {
        file.write_all(content)?;
        file.set_permissions(Permissions::from_mode(mode))
    });
    staged.and_then(|staged| staged.commit(path)).map_err(Error::file("write", path))?;

    crate::cli::print_line(path.display());
    Ok(())
}

fn install_symlink(target: &Path, path: &Path) -> Result<(), Error> {
    let new = temp_path(path)?;
    symlink(target, &new).map_err(Error::file("create", &new))?;
    fs::rename(&new, path).map_err(Error::file("create", path))?;
    crate::cli::print_line(format_args!("{} -> {}", path.display(), target.display()));
    Ok(())
}

/// Returns an unused temporary path next to `path`. Creates the parent directory and removes any
/// leftover file.
fn temp_path(path: &Path) -> Result<PathBuf, Error> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(directory).map_err(Error::file("create", directory))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let new = path.with_file_name(format!("{name}.new"));
    match fs::remove_file(&new) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::file("remove", &new)(error))
        }
        _ => Ok(new),
    }
}
