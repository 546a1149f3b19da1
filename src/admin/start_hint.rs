//! What this host is set up to run, and advice for a command that finds no running daemon.

use super::find_mount;
use super::starting::StartingDaemon;
use crate::config::{Config, DEFAULT_FILE, Flags};
use std::fs;
use std::path::{Path, PathBuf};

/// The file from which `keepfs-mount.service` reads its token.
const TOKEN_FILE: &str = "/etc/keepfs.token";
/// The environment of that unit, and its mount point unless `DIR` is set there.
const OBSERVER_VARIABLES: &str = "/etc/default/keepfs-mount";
const OBSERVER_MOUNT: &str = "/keep";
const FSTAB: &str = "/etc/fstab";

/// A daemon or mount that this host is set up to start.
pub(crate) struct HostService {
    /// The file that sets it up.
    pub file: &'static str,
    /// How to start it.
    pub hint: &'static str,
    /// `None` if it has none, or this user cannot read the settings.
    mount: Option<PathBuf>,
    /// The name of a replica.
    name: Option<String>,
}

impl HostService {
    /// Returns the service whose mount point is `point`.
    pub fn mounting(point: &Path) -> Option<HostService> {
        let point = find_mount::resolved_mount_point(point).ok()?;
        let is_there =
            |mount: &PathBuf| find_mount::resolved_mount_point(mount).is_ok_and(|it| it == point);
        HostService::all().find(|service| service.mount.as_ref().is_some_and(is_there))
    }

    /// Returns the service for which `at` is the name or the mount point.
    pub fn named(at: &Path) -> Option<HostService> {
        let has_name = |service: &HostService| service.name.as_deref().map(Path::new) == Some(at);
        HostService::replica().filter(has_name).or_else(|| HostService::mounting(at))
    }

    /// Returns how to get its mount back. Starting a replica that runs would do nothing.
    pub fn remedy(&self, has_daemon: bool) -> &'static str {
        match self.file == DEFAULT_FILE && has_daemon {
            true => "a daemon runs without this mount: restart it",
            false => self.hint,
        }
    }

    fn all() -> impl Iterator<Item = HostService> {
        HostService::replica()
            .into_iter()
            .chain(HostService::observer())
            .chain(HostService::in_fstab())
    }

    fn replica() -> Option<HostService> {
        let file = Some(Path::new(DEFAULT_FILE)).filter(|file| file.exists())?;
        let settings = Config::examine(Some(file), std::iter::empty(), Flags::default());

        Some(HostService {
            file: DEFAULT_FILE,
            hint: "as root, start this host's replica with `systemctl start keepfs` or \
                   `keepfs serve`",
            name: settings.as_ref().ok().and_then(|it| it.config.name.clone()),
            mount: settings.ok().and_then(|it| it.config.mount),
        })
    }

    fn observer() -> Option<HostService> {
        let variables = fs::read_to_string(OBSERVER_VARIABLES).unwrap_or_default();
        let named = variables.lines().rev().find_map(|line| line.trim().strip_prefix("DIR="));
        let mount = named.map_or(OBSERVER_MOUNT, |value| value.trim_matches(['"', '\'']));

        Path::new(TOKEN_FILE).exists().then(|| HostService {
            file: TOKEN_FILE,
            hint: "as root, start this host's observer with `systemctl start keepfs-mount`",
            mount: Some(mount.into()),
            name: None,
        })
    }

    fn in_fstab() -> Vec<HostService> {
        let hint = "as root, mount the tree with `mount -a -t keepfs,fuse.keepfs`";
        let parse = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
            [source, point, "keepfs" | "fuse.keepfs", ..] if !source.starts_with('#') => {
                Some(HostService {
                    file: FSTAB,
                    hint,
                    mount: Some(point.replace(r"\040", " ").into()),
                    name: None,
                })
            }
            _ => None,
        };

        fs::read_to_string(FSTAB).unwrap_or_default().lines().filter_map(parse).collect()
    }
}

/// Returns how to start this host's service, or `None` if none is set up.
pub(crate) fn for_service() -> Option<&'static str> {
    HostService::all().next().map(|service| service.hint)
}

/// Returns how to start this host's service, or else a new daemon, unless one is starting.
pub(crate) fn for_any_daemon() -> String {
    StartingDaemon::any().map_or_else(|| for_stopped_daemon().to_owned(), |it| it.to_string())
}

/// Like [`for_any_daemon`], for a caller that knows that none is starting.
pub(crate) fn for_stopped_daemon() -> &'static str {
    for_service().unwrap_or(
        "start a stopped one with its former command, or make a new cluster with `keepfs init`, \
         `keepfs up DIR` or `keepfs playground DIR`",
    )
}

/// Returns where a search for daemons has looked. It misses another user's daemon that has no mount
/// and a run directory of its own.
pub(crate) fn search_scope() -> &'static str {
    match rustix::process::geteuid().is_root() {
        true => "on this host for this user",
        false => "on this host for this user (another user's daemon needs root)",
    }
}
