//! The transaction logs of stopped members, as evidence and as the source of the last writes.

use super::refusal::Refusal;
use crate::cluster::following::EnsembleMember;
use crate::error::Error;
use crate::tree::Zxid;
use crate::zookeeper::epochs;
use crate::zookeeper::import::tail::{MemberFiles, Tail};
use std::net::{ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};

pub(super) struct Logs {
    /// Those of the imported `zoo.cfg` on this host. They are the member's own files.
    local: Vec<MemberFiles>,
    /// Those that the operator has named. They may be copies.
    named: Vec<MemberFiles>,
    /// The members whose logs are not known to be their own files.
    copied: Vec<u64>,
}

/// What the logs have shown.
#[derive(Default)]
pub(super) struct Reading {
    /// The end of the longest log. As in an election, it includes proposals whose clients got no
    /// answer.
    pub longest: Tail,
    /// The members that are accounted for.
    pub members: Vec<u64>,
}

impl Logs {
    pub fn find(named: &[PathBuf], members: &[EnsembleMember]) -> Result<Logs, Error> {
        let locate = |path: &Path| -> Result<MemberFiles, Error> {
            let is_member = |files: &MemberFiles| members.iter().any(|it| it.id == files.id);
            let files = MemberFiles::locate(path)?.filter(is_member);
            Ok(files.ok_or_else(|| Refusal::UnknownLogs(path.to_owned()))?)
        };

        let imported = members.iter().filter_map(|member| member.config.as_deref());
        let local = imported.filter_map(|path| locate(Path::new(path)).ok()).collect();
        let mut logs = Logs { local, named: Vec::new(), copied: Vec::new() };

        for path in named {
            let files = locate(path)?;
            // Only the `zoo.cfg` of a member on this host says where that member writes.
            let is_here = |it: &EnsembleMember| it.id == files.id && is_local(&it.election);
            let is_own = path.is_file() && members.iter().any(is_here)
                || logs.local.iter().any(|it| it.id == files.id);

            logs.copied.extend((!is_own).then_some(files.id));
            logs.named.push(files);
        }
        Ok(logs)
    }

    pub fn members(&self) -> Vec<u64> {
        self.local.iter().chain(&self.named).map(|files| files.id).collect()
    }

    pub fn without_copies(&self, members: &[u64]) -> Vec<u64> {
        members.iter().copied().filter(|id| !self.copied.contains(id)).collect()
    }

    /// Reads what follows `known`, which ZooKeeper has committed, and tells where each log ends.
    pub fn read_after(&self, known: Zxid, tell: &dyn Fn(&str)) -> Result<Reading, Error> {
        let mut reading = Reading::default();
        for files in &self.local {
            match files.read_after(known) {
                Ok(tail) => reading.add(files.id, tail, tell),
                Err(error) => tell(&format!("warning: this host's logs are left out: {error}")),
            }
        }

        // A log without `known` may have been copied while its member ran. A quorum has logged
        // that transaction, so there are enough others. The start of an epoch is in no log.
        for files in &self.named {
            let tail = files.read_after(known)?;
            if tail.last_zxid >= known || epochs::is_start(known) {
                reading.add(files.id, tail, tell);
            } else {
                tell(&format!(
                    "warning: the logs named for server.{} end at zxid {:#x}, before {known:#x}; \
                     they may be an old copy, and are left out",
                    files.id, tail.last_zxid
                ));
            }
        }
        Ok(reading)
    }
}

fn is_local(address: &str) -> bool {
    address.to_socket_addrs().into_iter().flatten().any(|it| UdpSocket::bind((it.ip(), 0)).is_ok())
}

impl Reading {
    fn add(&mut self, id: u64, tail: Tail, tell: &dyn Fn(&str)) {
        tell(&format!("the logs of server.{id} end at zxid {:#x}", tail.last_zxid));
        self.members.push(id);
        if tail.last_zxid > self.longest.last_zxid {
            self.longest = tail;
        }
    }
}
