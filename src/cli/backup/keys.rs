//! `keepfs backup key`: the credentials of a node's repository.

use super::names::{self, NodeArg};
use crate::admin::{Daemon, NewKeyReply, ResticLogin, Verb};
use crate::error::Error;
use serde_json::json;
use std::io::{self, IsTerminal, Read};

/// Maximum size of a secret read from a file or pipe, in bytes.
const SECRET_BYTES_MAX: u64 = 4096;

#[derive(clap::Subcommand)]
pub enum KeyCommand {
    Password(Password),
    RecoveryKey(RecoveryKey),
    Unlock(Unlock),
    Restic(Restic),
    Login(Login),
}

impl KeyCommand {
    pub(super) fn node(&self) -> &NodeArg {
        match self {
            KeyCommand::Password(Password { host: node, .. })
            | KeyCommand::RecoveryKey(RecoveryKey { node, .. })
            | KeyCommand::Unlock(Unlock { node })
            | KeyCommand::Restic(Restic { node })
            | KeyCommand::Login(Login { node }) => node,
        }
    }
}

/// Print the restic password of a node's repository.
///
/// Store it as safely as the root password. With this password and any replica's disk, restic can
/// read the backups without keepfs.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  export RESTIC_PASSWORD=$(keepfs backup key password db1)
  restic -r /var/lib/keepfs/backup/node/db1 snapshots")]
pub struct Password {
    /// Name of the backup node, as listed in /backup/node.
    #[arg(value_name = "NODE")]
    #[arg(value_parser = names::node)]
    host: NodeArg,
    /// Replace the password and print the new one.
    ///
    /// The old password keeps working until all replicas have the new one, and for one more week.
    /// Stored data is not re-encrypted: anyone with the old password and a copy of the repository
    /// can still read that copy.
    #[arg(long)]
    rotate: bool,
}

/// Create and print a recovery key, which can restore a node's backups on any host.
///
/// The key is shown once and is not stored, so keep it in a safe place. If the strategy sets `key =
/// host`, you need it to restore after that host is lost. Each invocation creates another key;
/// earlier keys stay valid unless you pass --replace.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup key recovery-key web1 | lpr            print the key on paper
  keepfs backup key unlock web1                        enter it on another replica, then restore

  Restore from any copy, without keepfs:
  RESTIC_PASSWORD=7f3a-... restic -r /var/lib/keepfs/backup/node/web1 restore latest --target /new\
")]
pub struct RecoveryKey {
    /// Name of the backup node.
    #[arg(value_parser = names::node)]
    node: NodeArg,
    /// Revoke all earlier recovery keys.
    #[arg(long)]
    replace: bool,
}

/// Give this host access to backups whose key was stored only on the node's own host.
///
/// Reads a recovery key or the password from standard input. This host can then restore and verify
/// the node's backups. It can also run them once `/backup/node/NODE/host` names it.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup key unlock web1                        type the recovery key
  keepfs backup key unlock web1 < /media/usb/web1.key
  keepfs backup restore web1 /srv/back")]
pub struct Unlock {
    /// Name of the backup node.
    #[arg(value_parser = names::node)]
    node: NodeArg,
}

/// Print the environment variables that let restic back up to this replica.
///
/// Snapshots that restic writes are replicated and recorded like the node's other backups. Access
/// is append-only. The daemon on this host needs the `restic_listen` setting. Rotating the node's
/// password (`keepfs backup key password --rotate`) revokes the login.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  eval \"$(keepfs backup key restic web1)\"     sets RESTIC_REPOSITORY and RESTIC_PASSWORD
  restic backup /srv/app
  keepfs backup list web1")]
pub struct Restic {
    /// Name of the backup node.
    #[arg(value_parser = names::node)]
    node: NodeArg,
}

/// Print the `digest` credentials with which a ZooKeeper client can back up a node.
///
/// With them, a client of any replica sees the node under /backup. It can add snapshots, read the
/// newest one and start runs. Rotating the node's password (`keepfs backup key password --rotate`)
/// revokes the login.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs backup key login app1     prints app1:SECRET, for `addauth digest` in zkCli.sh")]
pub struct Login {
    /// Name of the backup node.
    #[arg(value_parser = names::node)]
    node: NodeArg,
}

pub fn run(daemon: &Daemon, command: &KeyCommand, json: bool) -> Result<(), Error> {
    match command {
        KeyCommand::Password(args) => password(daemon, args, json),
        KeyCommand::RecoveryKey(args) => recovery_key(daemon, args, json),
        KeyCommand::Unlock(args) => unlock(daemon, args),
        KeyCommand::Restic(args) => restic(daemon, args, json),
        KeyCommand::Login(args) => login(daemon, args, json),
    }
}

fn login(daemon: &Daemon, args: &Login, json: bool) -> Result<(), Error> {
    let node = &*args.node;
    let secret: String = daemon.request(Verb::BackupLogin, json!({ "host": node }))?;
    let text = match json {
        true => format!("{:#}\n", json!({"node": node, "secret": secret})),
        false => format!("{node}:{secret}\n"),
    };
    crate::cli::print(text.as_bytes())
}

fn restic(daemon: &Daemon, args: &Restic, json: bool) -> Result<(), Error> {
    let ResticLogin { repository, password } =
        daemon.request(Verb::BackupRestic, json!({ "host": args.node }))?;
    let text = match json {
        true => format!("{:#}\n", json!({"repository": repository, "password": password})),
        // Neither value contains a quote, so no escaping is needed.
        false => format!(
            "export RESTIC_REPOSITORY='{repository}'\nexport RESTIC_PASSWORD='{password}'\n"
        ),
    };
    crate::cli::print(text.as_bytes())
}

fn password(daemon: &Daemon, args: &Password, json: bool) -> Result<(), Error> {
    let host = &args.host;
    if args.rotate {
        let new_key = daemon.request(Verb::BackupNewPassword, json!({ "host": host }))?;
        return print_new_key(host, "password", &new_key, json);
    }
    let password: String = daemon.request(Verb::BackupPassword, json!({ "host": host }))?;
    let text = if json {
        format!("{:#}\n", json!({"node": host, "password": password}))
    } else {
        format!("{password}\n")
    };
    crate::cli::print(text.as_bytes())
}

fn recovery_key(daemon: &Daemon, args: &RecoveryKey, json: bool) -> Result<(), Error> {
    let RecoveryKey { node, replace } = args;
    let new_key =
        daemon.request(Verb::BackupRecoveryKey, json!({"host": node, "replace": replace}))?;
    print_new_key(node, "recovery_key", &new_key, json)
}

fn unlock(daemon: &Daemon, args: &Unlock) -> Result<(), Error> {
    let node = &*args.node;
    if io::stdin().is_terminal() {
        eprint!("Recovery key or password of {node}: ");
    }
    let mut secret = String::new();
    let read = match io::stdin().is_terminal() {
        true => io::stdin().read_line(&mut secret),
        false => io::stdin().take(SECRET_BYTES_MAX).read_to_string(&mut secret),
    };
    read.map_err(Error::file("read", "standard input"))?;
    let () = daemon.request(Verb::BackupUnlock, json!({"host": node, "secret": secret.trim()}))?;
    crate::cli::print_line(format!("This host can read the backups of {node} now."));
    Ok(())
}

/// Prints a new secret to standard output, and a note to standard error if some replicas do not
/// accept it yet. `field` is its name in JSON output.
fn print_new_key(node: &str, field: &str, new_key: &NewKeyReply, json: bool) -> Result<(), Error> {
    let NewKeyReply { secret, behind } = new_key;
    if json {
        let text = json!({"node": node, field: secret, "behind": behind});
        return crate::cli::print(format!("{text:#}\n").as_bytes());
    }
    crate::cli::print(format!("{secret}\n").as_bytes())?;
    if !behind.is_empty() {
        let behind = behind.join(", ");
        let kind = field.replace('_', " ");
        crate::cli::print_error(format!(
            "the new {kind} does not open the copies on {behind} yet; they are updated when they \
             reconnect"
        ));
    }
    Ok(())
}
