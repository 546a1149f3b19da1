//! Mount options (`-o`), as accepted by mount(8), `/etc/fstab` and the `keepfs` command.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::str::FromStr;

/// The options of a mount. When parsing, a later option overrides an earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `ro`: rejects all changes through this mount.
    pub read_only: bool,
    /// `noexec`: forbids executing files of this mount.
    pub no_exec: bool,
    /// `noinotify`: raises no inotify events for changes made through other mounts.
    pub no_inotify: bool,
    /// `direct_io`: bypasses the page cache, so that every `read` and `close` reaches the daemon.
    pub direct_io: bool,
    /// `allow_other` or `noallow_other`: whether users other than the mounting one have access.
    ///
    /// If `None`, a mount by root admits everyone, subject to file permissions, and a mount by
    /// another user admits only that user.
    pub allow_other: Option<bool>,
    /// `uid=`, a number or a name: the owner that is shown for every file and used in permission
    /// checks.
    pub uid: Option<u32>,
    /// `gid=`, a number or a name: the group that is shown for every file and used in permission
    /// checks.
    pub gid: Option<u32>,
    /// `umask=`, in octal: every file is shown and checked with mode `0777 & !umask`.
    pub umask: Option<u32>,
    /// `subtree=/DIR`, or `SOURCE:/DIR` for mount(8): the directory to mount instead of the root.
    /// An absolute path without `.` and `..`.
    pub subtree: Option<String>,
    /// `fsname=`: the source shown in the mount table. The default is `keepfs`.
    pub source: Option<String>,
    /// `remount`: changes the options of an existing mount.
    pub remount: bool,
    /// `x-keepfs.trigger=`, for `mount.keepfs` only: an alternative path to the mount point. It is
    /// needed because an automounter blocks every access to the usual path.
    pub trigger: Option<PathBuf>,
    /// The options that have no field of their own, verbatim.
    pub others: Vec<String>,
}

/// Options that are accepted and ignored: they are meant for mount(8) or systemd, or describe what
/// keepfs always does.
const IGNORED: &[&str] = &[
    "_netdev",
    "nofail",
    "auto",
    "noauto",
    "defaults",
    "user",
    "nouser",
    "users",
    "owner",
    "group",
    "rbind",
    "suid",
    "nosuid",
    "dev",
    "nodev",
    "sync",
    "async",
    "dirsync",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "lazytime",
    "nolazytime",
    "mand",
    "nomand",
    "iversion",
    "noiversion",
    "silent",
    "loud",
    "default_permissions",
    "nousers",
    "noowner",
    "nogroup",
    "bind",
    "sub",
    "nosub",
    "seclabel",
    "comment",
    // mount(8) sets the propagation itself, after the helper has mounted.
    "shared",
    "rshared",
    "slave",
    "rslave",
    "private",
    "rprivate",
    "unbindable",
    "runbindable",
];

const NO_SYMFOLLOW: &str = "nosymfollow";
const TRUST_PRODUCERS: &str = "trust_producers";
const RELAXED: &str = "relaxed";
const OFFLINE: &str = "offline=";
const OFFLINE_FAIL: &str = "offline=fail";
const OFFLINE_SERVE: &str = "offline=serve";
const OFFLINE_WAIT: &str = "offline=wait";
/// SELinux labels, which the kernel interprets.
const CONTEXTS: [&str; 4] = ["context", "fscontext", "defcontext", "rootcontext"];

/// Splits a list of options at the commas that are not between double quotes.
pub(crate) fn split(text: &str) -> impl Iterator<Item = &str> {
    let (has_pairs, mut is_quoted) = (text.matches('"').count().is_multiple_of(2), false);
    text.split(move |character: char| {
        is_quoted ^= has_pairs && character == '"';
        character == ',' && !is_quoted
    })
}

fn is_context(option: &str) -> bool {
    option.split_once('=').is_some_and(|(name, _)| CONTEXTS.contains(&name))
}

/// Returns whether an entry of [`Options::others`] is one that every mount supports.
fn is_known(option: &str) -> bool {
    [NO_SYMFOLLOW, TRUST_PRODUCERS, RELAXED].contains(&option)
        || [OFFLINE_FAIL, OFFLINE_SERVE, OFFLINE_WAIT].contains(&option)
        || is_context(option)
}

impl Options {
    /// Returns the options that are not recognized.
    pub(crate) fn unknown(&self) -> impl Iterator<Item = &String> {
        self.others.iter().filter(|option| !is_known(option))
    }

    /// Returns whether `nosymfollow` is set: the kernel then follows no symbolic link in this
    /// mount.
    pub(crate) fn no_symfollow(&self) -> bool {
        self.others.iter().any(|option| option == NO_SYMFOLLOW)
    }

    /// Returns whether `trust_producers` is set: a backup then counts as complete even if the
    /// kernel cannot report the exit status of its producers.
    pub(crate) fn trusts_producers(&self) -> bool {
        self.others.iter().any(|option| option == TRUST_PRODUCERS)
    }

    /// Returns whether `relaxed` is set: reads then never wait, and may be stale.
    pub(crate) fn is_relaxed(&self) -> bool {
        self.others.iter().any(|option| option == RELAXED)
    }

    /// Returns whether `offline=serve` is set: an offline host then hands out its last contents.
    pub(crate) fn serves_offline(&self) -> bool {
        self.others.iter().any(|option| option == OFFLINE_SERVE)
    }

    /// Sets `offline=serve`, unless the options say what happens offline.
    pub(crate) fn serve_offline_by_default(&mut self) {
        if !self.others.iter().any(|option| option.starts_with(OFFLINE)) {
            self.others.push(OFFLINE_SERVE.to_owned());
        }
    }

    /// Returns whether `offline=fail` is set: names and attributes then fail offline.
    pub(crate) fn fails_offline(&self) -> bool {
        self.others.iter().any(|option| option == OFFLINE_FAIL)
    }

    /// Returns `context=` and the related SELinux options, verbatim.
    pub(crate) fn contexts(&self) -> impl Iterator<Item = &String> {
        self.others.iter().filter(|option| is_context(option))
    }

    /// Checks that [`Options::others`] holds no unknown option.
    ///
    /// # Errors
    /// Returns a message that names the first unknown option.
    pub fn refuse_others(&self) -> Result<(), String> {
        match self.unknown().next() {
            None => Ok(()),
            Some(option) => Err(format!(
                "unknown mount option {option:?}; the options are ro, noexec, allow_other, uid=, \
                 gid=, umask=, subtree=, noinotify, direct_io, nosymfollow, context=, relaxed, \
                 offline= and trust_producers"
            )),
        }
    }

    /// Returns the options that a remount cannot change, each in `-o` syntax.
    pub fn lasting(&self) -> BTreeSet<String> {
        let known = [
            Some(if self.no_inotify { "noinotify" } else { "inotify" }.to_owned()),
            self.direct_io.then(|| "direct_io".to_owned()),
            self.allow_other
                .map(|all| if all { "allow_other" } else { "noallow_other" }.to_owned()),
            self.uid.map(|uid| format!("uid={uid}")),
            self.gid.map(|gid| format!("gid={gid}")),
            self.umask.map(|umask| format!("umask={umask:03o}")),
            Some(format!("subtree={}", self.subtree.as_deref().unwrap_or("/"))),
        ];
        let others = self.others.iter().filter(|option| *option != NO_SYMFOLLOW);
        known.into_iter().flatten().chain(others.cloned()).collect()
    }

    /// Parses one option and applies it to `self`.
    fn apply_option(&mut self, option: &str) -> Result<(), String> {
        let (name, value) = match option.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (option, None),
        };
        match (name, value) {
            ("ro", None | Some("vfs" | "fs" | "recursive")) => self.read_only = true,
            ("rw", None | Some("vfs" | "fs" | "recursive")) => self.read_only = false,
            ("symfollow", None) => self.others.retain(|option| option != NO_SYMFOLLOW),
            ("offline", Some("wait" | "serve" | "fail")) => {
                self.others.retain(|other| !other.starts_with(OFFLINE));
                self.others.push(option.to_owned());
            }
            ("offline", _) => return Err(format!("{option:?}: use offline=wait, serve or fail")),
            ("noexec", None) => self.no_exec = true,
            ("exec", None) => self.no_exec = false,
            ("noinotify", None) => self.no_inotify = true,
            ("inotify", None) => self.no_inotify = false,
            ("direct_io", None) => self.direct_io = true,
            ("allow_other", None) => self.allow_other = Some(true),
            ("noallow_other", None) => self.allow_other = Some(false),
            ("remount", None) => self.remount = true,
            ("uid", Some(user)) => self.uid = Some(uid_of(user)?),
            ("gid", Some(group)) => self.gid = Some(gid_of(group)?),
            ("umask", Some(bits)) => self.umask = Some(parse_umask(bits)?),
            ("subtree", Some(path)) => self.subtree = parse_subtree(path)?,
            ("fsname", Some(source)) => self.source = Some(source.to_owned()),
            ("x-keepfs.trigger", Some(path)) => self.trigger = Some(path.into()),
            ("comment" | "user" | "helper" | "uhelper", Some(_)) | ("", None) => {}
            (_, Some(label)) if is_context(option) => {
                check_label(label).map_err(|reason| format!("{name}={label:?}: {reason}"))?;
                self.others.push(option.to_owned());
            }
            // The kernel's own options, which mount(8) copies from the mount table on `remount`.
            ("user_id" | "group_id" | "max_read", Some(_)) | ("subtype", Some("keepfs")) => {}
            _ if name.starts_with("x-") || name.starts_with("X-") => {}
            (name, None) if IGNORED.contains(&name) => {}
            _ => self.others.push(option.to_owned()),
        }
        Ok(())
    }
}

/// Parses a comma-separated list, such as `ro,uid=www-data,umask=027`.
impl FromStr for Options {
    type Err = String;
    fn from_str(text: &str) -> Result<Options, String> {
        let mut options = Options::default();
        split(text).try_for_each(|option| options.apply_option(option.trim()))?;

        if options.is_relaxed() && options.fails_offline() {
            return Err("a relaxed mount is never offline: drop relaxed or offline=fail".into());
        }
        Ok(options)
    }
}

/// Splits the source argument of mount(8), `SOURCE[:/DIR]`, into `SOURCE` and the value for
/// [`Options::subtree`]. An absolute path is not split.
///
/// # Errors
/// Fails if `/DIR` contains `..` or a NUL byte.
pub fn split_source(source: &str) -> Result<(&str, Option<String>), String> {
    match source.find(":/") {
        Some(at) if !source.starts_with('/') => {
            Ok((&source[..at], parse_subtree(&source[at + 1..])?))
        }
        _ => Ok((source, None)),
    }
}

/// Normalizes the path of a subtree. Returns `None` for the root.
fn parse_subtree(path: &str) -> Result<Option<String>, String> {
    let names: Vec<&str> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    if !path.starts_with('/') || names.contains(&"..") || path.contains('\0') {
        return Err(format!("subtree {path:?} is not an absolute path without `..`"));
    }
    Ok((!names.is_empty()).then(|| format!("/{}", names.join("/"))))
}

/// Checks that an SELinux label cannot break out of its quotes when it is passed to the kernel.
fn check_label(label: &str) -> Result<(), &'static str> {
    let inner = label.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(label);
    if inner.is_empty() || inner.contains(['"', '\\', '\0']) {
        return Err("not an SELinux context");
    }
    Ok(())
}

fn parse_umask(bits: &str) -> Result<u32, String> {
    let mask = u32::from_str_radix(bits, 8).ok().filter(|mask| *mask <= 0o777);
    mask.ok_or_else(|| format!("umask={bits} is not an octal number up to 777"))
}

pub(super) fn uid_of(user: &str) -> Result<u32, String> {
    let named = || nix::unistd::User::from_name(user).ok().flatten().map(|user| user.uid.as_raw());
    user.parse().ok().or_else(named).ok_or_else(|| format!("uid={user}: there is no such user"))
}

pub(super) fn gid_of(group: &str) -> Result<u32, String> {
    let named =
        || nix::unistd::Group::from_name(group).ok().flatten().map(|group| group.gid.as_raw());
    group.parse().ok().or_else(named).ok_or_else(|| format!("gid={group}: there is no such group"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_fstab_options() {
        let text = "rw,_netdev,nofail,x-systemd.automount,x-gvfs-show,comment=a b,relatime,ro,\
                    uid=root,gid=7,umask=027,allow_other,noexec,subtree=//srv/./app/,fsname=web1,key=/k";
        let options: Options = text.parse().unwrap();
        let expected = Options {
            read_only: true,
            no_exec: true,
            direct_io: false,
            trigger: None,
            no_inotify: false,
            allow_other: Some(true),
            uid: Some(0),
            gid: Some(7),
            umask: Some(0o027),
            subtree: Some("/srv/app".to_owned()),
            source: Some("web1".to_owned()),
            remount: false,
            others: vec!["key=/k".to_owned()],
        };
        assert_eq!(options, expected);
        assert!(options.refuse_others().unwrap_err().contains("\"key=/k\""));
        assert_eq!("ro,defaults,rw".parse(), Ok(Options::default()));
        assert_eq!("".parse(), Ok(Options::default()));
    }

    #[test]
    fn the_last_offline_option_counts_and_a_cache_changes_only_the_default() {
        // The options, and whether they serve old contents without a cache and with one.
        let cases = [
            ("", false, true),
            ("offline=wait", false, false),
            ("offline=fail", false, false),
            ("offline=serve", true, true),
            ("offline=fail,offline=serve", true, true),
            ("offline=serve,offline=wait", false, false),
        ];

        for (text, without_cache, with_cache) in cases {
            let mut options: Options = text.parse().unwrap();
            assert_eq!(options.serves_offline(), without_cache, "{text}");

            options.serve_offline_by_default();
            assert_eq!(options.serves_offline(), with_cache, "{text}");
            assert_eq!(options.refuse_others(), Ok(()));
        }
    }

    #[test]
    fn quotes_protect_commas() {
        let context = r#"context="system_u:object_r:tmp_t:s0:c1,c2""#;
        let options: Options = format!(r#"x-note="a,ro",{context},user=me"#).parse().unwrap();
        assert_eq!((options.read_only, options.refuse_others()), (false, Ok(())));
        assert_eq!(Vec::from_iter(options.contexts()), [context]);
        assert!(r#"comment=5",ro"#.parse::<Options>().unwrap().read_only);
        assert!(r#"context=a"b,fd=3""#.parse::<Options>().is_err());
    }

    #[test]
    fn rejects_invalid_values() {
        let invalid = ["uid=nobody-has-this-name", "umask=8", "umask=1777", "subtree=a", "gid="];
        for text in
            invalid.into_iter().chain(["subtree=/a/../b", "offline=no", "relaxed,offline=fail"])
        {
            assert!(text.parse::<Options>().is_err(), "{text}");
        }
        // An unexpected or missing value makes the option an unknown one.
        for text in ["ro=1", "uid", "nofail=yes"] {
            assert_eq!(text.parse::<Options>().unwrap().others, [text]);
        }
    }

    #[test]
    fn a_source_may_name_a_directory() {
        let split = |source| split_source(source).unwrap();
        assert_eq!(split("web1"), ("web1", None));
        assert_eq!(
            split("web1:7411,web2:7411:/a//b"),
            ("web1:7411,web2:7411", Some("/a/b".into()))
        );
        assert_eq!(split("[::1]:7411:/"), ("[::1]:7411", None));
        assert_eq!(split("/etc/keepfs.toml"), ("/etc/keepfs.toml", None));
        assert!(split_source("web1:/a/..").is_err());
    }
}
