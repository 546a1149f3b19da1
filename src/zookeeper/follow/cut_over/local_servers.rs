//! Finds the settings of the ensemble's members that are on this host.

use super::refusal::Refusal;
use crate::cluster::following::EnsembleMember;
use crate::zookeeper::import::config::{self, Overrides, ZooConfig};
use crate::zookeeper::import::tail::Quiet;
use std::path::{Path, PathBuf};

/// A Java process on this host.
#[derive(Debug)]
pub(crate) struct Jvm {
    pub arguments: Vec<String>,
    pub working_directory: PathBuf,
}

/// The settings of one member.
pub(super) struct LocalServer {
    pub config: ZooConfig,
    /// Whether they include the options of its running JVM.
    pub has_jvm: bool,
}

/// Returns the members that run here, and the one whose imported `zoo.cfg` is here.
///
/// A server's last argument is its `zoo.cfg`, and its data directory tells which member it is. The
/// imported file goes first, because it may be a copy without the settings that keepfs refuses.
pub(super) fn find(members: &[EnsembleMember], jvms: &[Jvm]) -> Result<Vec<LocalServer>, Refusal> {
    let paths = members.iter().filter_map(|it| it.config.as_deref()).map(Path::new);
    let imported = Vec::from_iter(paths.filter(|path| path.is_file()));
    let mut without_jvm = imported.clone();
    let mut found = Vec::new();

    for jvm in jvms {
        let Some(own) = jvm.config() else { continue };

        if let Some(path) = imported.iter().find(|path| is_same_server(path, &own)) {
            without_jvm.retain(|other| other != path);
            found.push(LocalServer { config: read(path, Some(&jvm.arguments))?, has_jvm: true });
        } else if is_of_member(&own, members) {
            found.push(LocalServer { config: read(&own, Some(&jvm.arguments))?, has_jvm: true });
        }
    }

    for path in without_jvm {
        found.push(LocalServer { config: read_without_jvm(path)?, has_jvm: false });
    }
    Ok(found)
}

impl Jvm {
    /// Returns the file that its last argument names.
    fn config(&self) -> Option<PathBuf> {
        let path = self.working_directory.join(self.arguments.last()?);
        path.is_file().then_some(path)
    }
}

fn is_same_server(one: &Path, other: &Path) -> bool {
    let data = |path: &Path| config::directories_at(path).ok()?.snapshots.canonicalize().ok();

    one.canonicalize().ok() == other.canonicalize().ok()
        || data(one).is_some_and(|directory| Some(directory) == data(other))
}

/// A server of another ensemble on this host can have a member's id, but not its port as well.
fn is_of_member(zoo_cfg: &Path, members: &[EnsembleMember]) -> bool {
    let Ok(config) = read_without_jvm(zoo_cfg) else { return false };

    members.iter().any(|member| {
        let port = member.quorum.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        config.own_id() == Some(member.id) && config.own_quorum_port() == port
    })
}

/// Leaves out scripts that are refused: the import got their options with `--jvm-options`.
fn read_without_jvm(zoo_cfg: &Path) -> Result<ZooConfig, Refusal> {
    read(zoo_cfg, None).or_else(|_| read(zoo_cfg, Some(&[])))
}

fn read(zoo_cfg: &Path, jvm_arguments: Option<&[String]>) -> Result<ZooConfig, Refusal> {
    let overrides = Overrides {
        may_be_absent: true,
        jvm_arguments: jvm_arguments.map(<[_]>::to_vec),
        ..Overrides::default()
    };
    ZooConfig::read(zoo_cfg, &overrides, &Quiet).map_err(|it| Refusal::Different(it.to_string()))
}
