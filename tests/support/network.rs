//! Hosts in network namespaces, with links that tests can cut or slow down.

use super::shell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// One namespace per host, joined by a bridge in a further namespace. Namespace names contain the
/// pid and a counter, so tests do not collide.
pub struct Network {
    /// The namespace of the bridge.
    hub: String,
    hosts: Vec<String>,
}

impl Network {
    pub fn new(count: usize) -> Network {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let id = format!("{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let hub = format!("keepfs-{id}-hub");
        let hosts: Vec<String> = (0..count).map(|host| format!("keepfs-{id}-{host}")).collect();
        let network = Network { hub, hosts };
        let hub = &network.hub;
        shell::sh(&format!(
            "ip netns add {hub}
             ip -n {hub} link add br0 type bridge
             ip -n {hub} link set br0 up"
        ));
        for (number, host) in network.hosts.iter().enumerate() {
            shell::sh(&format!(
                "ip netns add {host}
                 ip -n {hub} link add port{number} type veth peer name eth0 netns {host}
                 ip -n {hub} link set port{number} master br0 up
                 ip -n {host} addr add 10.77.0.{ip}/24 dev eth0
                 ip -n {host} link set eth0 up
                 ip -n {host} link set lo up",
                ip = number + 1
            ));
        }
        network
    }

    /// Takes the host's link down.
    pub fn cut(&self, host: usize) {
        shell::sh(&format!("ip -n {} link set port{host} down", self.hub));
    }

    /// Drops the packets between two hosts. Both still reach the others.
    pub fn separate(&self, pair: [usize; 2]) {
        for host in pair {
            shell::sh(&format!(
                "ip -n {} link set port{host} type bridge_slave isolated on",
                self.hub
            ));
        }
    }

    /// Brings the host's link up again.
    pub fn heal(&self, host: usize) {
        shell::sh(&format!("ip -n {} link set port{host} up", self.hub));
    }

    /// Limits the host's outgoing traffic to `kilobits` per second, with a queue of 400 ms.
    pub fn limit_rate(&self, host: usize, kilobits: u32) {
        let bucket = format!("tbf rate {kilobits}kbit burst 16kb latency 400ms");
        shell::sh(&format!("tc -n {} qdisc replace dev eth0 root {bucket}", self.hosts[host]));
    }

    /// Likewise limits the traffic to the host, with a queue of 50 ms.
    pub fn limit_incoming_rate(&self, host: usize, kilobits: u32) {
        let bucket = format!("tbf rate {kilobits}kbit burst 32kb latency 50ms");
        shell::sh(&format!("tc -n {} qdisc replace dev port{host} root {bucket}", self.hub));
    }

    /// Makes the host's own queue drop all that it sends, until [`Network::limit_rate`].
    pub fn drop_at_sender(&self, host: usize) {
        shell::sh(&format!("tc -n {} qdisc replace dev eth0 root pfifo limit 0", self.hosts[host]));
    }

    /// Returns each host's listen address and namespace.
    pub fn addresses(&self) -> Vec<(String, Option<String>)> {
        let address = |number: usize| format!("10.77.0.{}:7411", number + 1);
        let hosts = self.hosts.iter().enumerate();
        hosts.map(|(number, host)| (address(number), Some(host.clone()))).collect()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for namespace in self.hosts.iter().chain([&self.hub]) {
            shell::try_sh(&format!("ip netns del {namespace}"), Duration::from_secs(10));
        }
    }
}
