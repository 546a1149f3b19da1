//! The command line of `keepfs init`.

use crate::limits::REPLICAS_MAX;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

pub(super) const DEFAULT_PORT: u16 = 7411;

/// Set up this host as a replica: the first of a new cluster, or with --join a further one.
///
/// Writes /etc/keepfs.key and /etc/keepfs.toml, enables and starts the systemd service, and waits
/// until the replica is usable. Without --join, it then prints the command for the other hosts.
/// Without systemd, it says how to start the replica. Run it as root.
///
/// An existing key, settings and data are never overwritten. Run the command again to continue
/// after a failure, or to get a new token. A directory from `keepfs recover --from` starts the
/// recovered cluster.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs init                        on the first host
  keepfs init --join TOKEN           on each other host, as the first one prints it
  keepfs init --listen 10.0.0.1      choose one of this host's addresses
  keepfs init --replicas 5           on a replica: print the command to grow to five")]
pub struct Args {
    /// Join the cluster that issued this token. With `-`, read the token from standard input, so
    /// that neither `sudo` nor the shell's history shows it.
    #[arg(long, value_name = "TOKEN")]
    pub(super) join: Option<String>,
    /// Name of this replica [default: the host name].
    #[arg(long)]
    pub(super) name: Option<String>,
    /// Address to listen on [default: port 7411 of this host's address on the default route, or on
    /// the route to the cluster].
    #[arg(long, value_name = "HOST[:PORT]", value_parser = address)]
    pub(super) listen: Option<String>,
    /// Address at which other hosts reach this replica; needed with 0.0.0.0 or in a container
    /// [default: the --listen address].
    #[arg(long, value_name = "HOST[:PORT]", value_parser = address)]
    pub(super) advertise: Option<String>,
    /// Address of the web console, the health endpoints and the metrics; a bare port means
    /// 127.0.0.1 [default: 7480].
    #[arg(long, value_name = "[HOST:]PORT")]
    pub(super) http: Option<String>,
    /// Mount point, which must be empty or missing [default: /keep].
    #[arg(long, value_name = "DIR")]
    pub(super) mount: Option<PathBuf>,
    /// Data directory [default: /var/lib/keepfs].
    #[arg(long, value_name = "DIR")]
    pub(super) data: Option<PathBuf>,
    /// Intended number of replicas, at most 7. The printed token admits those that are missing.
    #[arg(long, value_name = "N", default_value_t = 3, conflicts_with = "join")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=REPLICAS_MAX as i64))]
    pub(super) replicas: u8,
    /// Do not enable or start the service, so that the settings can be edited first.
    #[arg(long)]
    pub(super) no_start: bool,
}

/// Adds the default port to an address that has none.
fn address(text: &str) -> Result<String, &'static str> {
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(host) => Ok(SocketAddr::new(host, DEFAULT_PORT).to_string()),
        Err(_) if text.bytes().all(|byte| byte.is_ascii_digit()) => Err("the host is missing"),
        Err(_) if text.ends_with(":0") => Err("a replica needs a fixed port"),
        Err(_) if text.contains(':') => Ok(text.to_owned()),
        Err(_) => Ok(format!("{text}:{DEFAULT_PORT}")),
    }
}

#[cfg(test)]
mod tests {
    use super::address;

    #[test]
    fn the_port_is_optional_but_the_host_is_not() {
        for (given, full) in [
            ("web1", "web1:7411"),
            ("10.0.0.1:80", "10.0.0.1:80"),
            ("fd00::1", "[fd00::1]:7411"),
            ("[fd00::1]", "[fd00::1]:7411"),
            ("[fd00::1]:80", "[fd00::1]:80"),
        ] {
            assert_eq!(address(given).as_deref(), Ok(full));
        }
        assert!(["", "7411", "web1:0"].into_iter().all(|text| address(text).is_err()));
    }
}
