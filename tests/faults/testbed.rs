//! Three replicas and two observers, each in a network namespace, and the means to disturb them.
//!
//! This process never opens a file in a mount: each `exec` would close a copy of the descriptor,
//! and wait for a daemon that may be paused.

use crate::faults::history::{Host, Incident, MemorySample, Time};
use crate::faults::injection::Kind;
use crate::support::cluster::{Cluster, Replica, quoted};
use crate::support::disk::{Disk, Filesystem, Frozen, Slowed};
use crate::support::network::Network;
use crate::support::{eventually, shell};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The limit for everything that must happen eventually. It is far above any stall of the machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// No interface has this address, so frames that are sent to it vanish without an error.
const UNUSED_MAC: &str = "02:00:00:00:00:ff";

/// Earlier releases lack this flag. They run without it, to show what the checkers find.
const GUARD: [&str; 2] = ["--lost-lock", "stop"];

/// One direction between two hosts.
#[derive(Clone, Copy)]
pub struct Link {
    from: Host,
    to: Host,
}

/// The part of a fault that has to be undone.
pub enum Effect {
    Killed(Vec<Host>),
    Stopping(Host),
    Paused(Host),
    Dropping(Vec<Link>),
    Throttled(Host),
    Losing(Host),
    DisksHung(Vec<Frozen>),
    DisksSlow(Vec<Slowed>),
    DisksFailed(Vec<Host>),
    None,
}

pub struct Testbed {
    pub cluster: Cluster,
    network: Network,
    /// One for each replica.
    disks: Vec<Disk>,
    /// The daemons' logs are copied here at the end.
    logs: PathBuf,
}

impl Testbed {
    pub fn start(program: &Path, logs: &Path) -> Testbed {
        let network = Network::new(Host::COUNT);
        let mut addresses = network.addresses();
        let observers = addresses.split_off(Host::REPLICAS);
        let mut cluster = Cluster::prepare(program, addresses, &[]);
        let disks = cluster.add_disks(Filesystem::Ext4);
        // The observers get the first replica's settings.
        let has_leases = shell::sh(&format!("{} serve --help", quoted(program))).contains(GUARD[0]);
        for host in Host::replicas() {
            let settings = [
                host.has_persistent_mount().then_some(("KEEPFS_PERSISTENT_MOUNT", "true")),
                // An offline mount is otherwise allowed to be stale.
                has_leases.then_some(("KEEPFS_MOUNT_OPTIONS", "offline=fail")),
                (!host.stops_holders()).then_some(("KEEPFS_LOST_LOCK", "ignore")),
            ];
            cluster.replicas[host.0].settings =
                Vec::from_iter(settings.into_iter().flatten()).leak();
        }
        // A failed disk would lose the end of the log.
        for replica in &mut cluster.replicas {
            replica.log_file = Some(replica.mount.with_extension("log"));
        }

        let mut testbed = Testbed { cluster, network, disks, logs: logs.to_owned() };
        let mut listeners = testbed.zookeepers().into_iter();
        let cluster = &mut testbed.cluster;
        cluster.replicas.iter_mut().for_each(|replica| replica.zookeeper = listeners.next());
        cluster.run(&Vec::from_iter(0..Host::REPLICAS));
        cluster.wait_ready();
        eventually("the feature level has risen", WAIT_TIMEOUT, || {
            let status = cluster.replicas[0].status();
            status.is_some_and(|status| status["level"] == status["members"][0]["level"])
        });
        let cache = cluster.dir.path().join("cache").display().to_string();
        let options = [Vec::new(), vec!["--cache".to_owned(), cache]];
        for ((_, namespace), mut options) in observers.into_iter().zip(options) {
            options.extend(listeners.next().map(|address| format!("--zookeeper={address}")));
            if has_leases && Host(cluster.replicas.len()).stops_holders() {
                options.extend(GUARD.map(str::to_owned));
            }
            cluster.add_observer(namespace, options);
        }
        testbed
    }

    pub fn mounts(&self) -> Vec<PathBuf> {
        self.cluster.replicas.iter().map(|daemon| daemon.mount.clone()).collect()
    }

    /// Returns the address of each host's ZooKeeper listener.
    pub fn zookeepers(&self) -> Vec<String> {
        Host::all().map(|host| format!("{}:2181", self.ip(host))).collect()
    }

    fn daemon(&mut self, host: Host) -> &mut Replica {
        &mut self.cluster.replicas[host.0]
    }

    /// Returns the leader as the first replica knows it, or that replica during an election.
    pub fn leader(&self) -> Host {
        let status = self.cluster.replicas[0].status().unwrap_or_default();
        let leads = |host: &Host| status["leader"] == self.cluster.replicas[host.0].name;
        Host::replicas().find(leads).unwrap_or(Host(0))
    }

    pub fn hears_all_replicas(&self, host: Host) -> bool {
        let status = self.cluster.replicas[host.0].status().unwrap_or_default();
        Host::replicas().all(|peer| status["members"][peer.0]["reachable"] == true)
    }

    pub fn inject(&mut self, kind: Kind, victim: Host, leader: Host) -> Effect {
        let next_replica = |host: Host| Host((host.0 + 1) % Host::REPLICAS);
        let between = |link: Link, host: Host, is_peer: &dyn Fn(Host) -> bool| {
            (link.from == host && is_peer(link.to)) || (link.to == host && is_peer(link.from))
        };
        let sick = if kind.hits_all_disks() { Host::replicas().collect() } else { vec![victim] };
        let disks = sick.iter().map(|host| &self.disks[host.0]);

        match kind {
            Kind::HangDisk | Kind::HangAllDisks => {
                Effect::DisksHung(disks.map(Disk::freeze).collect())
            }
            Kind::SlowDisk | Kind::SlowAllDisks => {
                Effect::DisksSlow(disks.map(Disk::slow_down).collect())
            }
            Kind::FailDisk | Kind::FailAllDisks => {
                disks.for_each(Disk::fail);
                Effect::DisksFailed(sick)
            }
            Kind::Kill => self.kill(vec![victim]),
            Kind::KillReplicas => self.kill(Host::replicas().collect()),
            Kind::KillAll => self.kill(Host::all().collect()),
            Kind::Terminate | Kind::Restart => {
                self.daemon(victim).signal(libc::SIGTERM);
                Effect::Stopping(victim)
            }
            Kind::Pause => {
                self.daemon(victim).signal(libc::SIGSTOP);
                Effect::Paused(victim)
            }
            Kind::Isolate => self.cut(|link| link.from == victim || link.to == victim),
            Kind::DropInbound => self.cut(|link| link.to == victim),
            Kind::DropOutbound => self.cut(|link| link.from == victim),
            Kind::CutLink => {
                self.cut(|link| between(link, victim, &|it| it == next_replica(victim)))
            }
            Kind::CutFromReplicas => self.cut(|link| between(link, victim, &Host::is_replica)),
            Kind::SplitReplicas => self.cut(|link| link.from.is_replica() && link.to.is_replica()),
            Kind::CutAll => self.cut(|_| true),
            Kind::LosePackets => self.lose_packets(victim),
            Kind::SlowLink => {
                let shaper = "tbf rate 2mbit burst 16kb latency 400ms";
                shell::sh(&format!(
                    "tc -n {} qdisc add dev eth0 root {shaper}",
                    self.netns(victim)
                ));
                Effect::Throttled(victim)
            }
            Kind::Transfer => {
                let asked = &self.cluster.replicas[leader.0];
                let (program, data) = (quoted(&asked.program), quoted(&asked.data));
                let successor = next_replica(leader).name();
                // It may fail: an election can come first.
                let script = format!("{program} member transfer {successor} --at {data}");
                shell::try_sh(&script, Duration::from_secs(20));
                Effect::None
            }
        }
    }

    fn kill(&mut self, hosts: Vec<Host>) -> Effect {
        hosts.iter().for_each(|host| self.daemon(*host).signal(libc::SIGKILL));
        hosts.iter().for_each(|host| self.daemon(*host).kill());
        Effect::Killed(hosts)
    }

    fn lose_packets(&self, victim: Host) -> Effect {
        self.nft(
            victim,
            "add table inet loss; add chain inet loss in { type filter hook input priority 0; }
            add rule inet loss in iifname eth0 numgen random mod 10 == 0 drop",
        );
        Effect::Losing(victim)
    }

    fn nft(&self, host: Host, commands: &str) {
        shell::sh(&format!("nsenter --net=/run/netns/{} nft '{commands}'", self.netns(host)));
    }

    /// Drops all packets on the selected links, by a wrong neighbour entry at the sender.
    fn cut(&self, is_cut: impl Fn(Link) -> bool) -> Effect {
        let all = Host::all().flat_map(|from| Host::all().map(move |to| Link { from, to }));
        let links: Vec<Link> = all.filter(|link| link.from != link.to && is_cut(*link)).collect();
        let command = |link: &Link| {
            let (netns, ip) = (self.netns(link.from), self.ip(link.to));
            format!("ip -n {netns} neigh replace {ip} lladdr {UNUSED_MAC} nud permanent dev eth0\n")
        };
        shell::sh(&links.iter().map(command).collect::<String>());
        Effect::Dropping(links)
    }

    pub fn heal(&mut self, effect: Effect) {
        match effect {
            Effect::Killed(hosts) => self.cluster.run(&Vec::from_iter(hosts.iter().map(|it| it.0))),
            Effect::Stopping(host) => {
                let what = format!("{host:?} exits after SIGTERM");
                eventually(&what, WAIT_TIMEOUT, || self.daemon(host).take_exit().is_some());
                self.cluster.run(&[host.0]);
            }
            Effect::Paused(host) => self.daemon(host).signal(libc::SIGCONT),
            Effect::Dropping(links) => {
                let senders = Host::all().filter(|host| links.iter().any(|it| it.from == *host));
                let command = |host| {
                    format!("ip -n {} neigh flush dev eth0 nud permanent\n", self.netns(host))
                };
                shell::sh(&senders.map(command).collect::<String>());
            }
            Effect::Throttled(host) => {
                shell::sh(&format!("tc -n {} qdisc del dev eth0 root", self.netns(host)));
            }
            Effect::Losing(host) => self.nft(host, "flush ruleset"),
            Effect::DisksHung(frozen) => drop(frozen),
            Effect::DisksSlow(slowed) => drop(slowed),
            Effect::DisksFailed(hosts) => {
                // A replica that has not written since the failure is still running.
                hosts.iter().for_each(|host| self.daemon(*host).kill());
                hosts.iter().for_each(|host| self.end_keeper(*host));
                hosts.iter().for_each(|host| self.disks[host.0].repair());
                self.heal(Effect::Killed(hosts));
            }
            Effect::None => {}
        }
    }

    /// Ends the host's keeper, whose socket keeps the data disk busy. The mount stays, dead.
    fn end_keeper(&mut self, host: Host) {
        let data = self.daemon(host).data.display();
        shell::sh(&format!("pkill -f '^keepfs mount-keeper {data}/' || [ $? = 1 ]"));
    }

    pub fn netns(&self, host: Host) -> String {
        self.network.addresses().swap_remove(host.0).1.expect("a namespace")
    }

    fn ip(&self, host: Host) -> String {
        let (address, _) = self.network.addresses().swap_remove(host.0);
        address.split_once(':').expect("HOST:PORT").0.to_owned()
    }

    /// Starts the daemons again that have ended by themselves. All must have been running.
    pub fn restart_exited(&mut self) -> Vec<Incident> {
        let mut incidents = Vec::new();
        for host in Host::all() {
            if let Some(status) = self.daemon(host).take_exit() {
                // An observer without a cache does not start while no replica listens. That can
                // happen after `kill-all`, and a service manager would start it again too.
                let log = std::fs::read_to_string(self.daemon(host).log()).unwrap_or_default();
                let last_line = log.lines().last().unwrap_or_default();
                let was_early = last_line.starts_with("keepfs: cannot connect to any replica")
                    && last_line.contains("Connection refused");
                if !was_early {
                    let status = status.to_string();
                    incidents.push(Incident::DaemonExited { host, at: Time::now(), status });
                }
                self.cluster.run(&[host.0]);
            }
        }
        incidents
    }

    /// Whether a write to `file`, a path below the mount, succeeds on this host.
    pub fn can_write(&self, host: Host, file: &str) -> bool {
        let script = format!("echo up > {}", quoted(&self.cluster.path(host.0, file)));
        shell::try_sh(&script, Duration::from_secs(20)).code == Some(0)
    }

    /// Returns the memory of a running daemon.
    pub fn memory(&self, host: Host) -> Option<MemorySample> {
        let daemon = &self.cluster.replicas[host.0];
        Some(MemorySample { host, pid: daemon.pid(), at: Time::now(), kib: daemon.memory_kib()? })
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        for daemon in &self.cluster.replicas {
            let _ = fs::copy(daemon.log(), self.logs.join(format!("{}.log", daemon.name)));
        }
    }
}
