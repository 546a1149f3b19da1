//! [`DaemonConfig`]: all groups of settings, and the operations that apply to each of them.

use super::Config;
use super::history::HistoryConfig;
use super::http::HttpConfig;
use super::logging::LoggingConfig;
use super::restarts::RestartConfig;
use super::schema::Group;
use super::zookeeper::ZooKeeperConfig;
use toml::Table;

/// All settings of a daemon. [`Config`] is released and cannot gain fields, so newer settings form
/// groups beside it. In the file, all settings are at the top level.
pub(crate) struct DaemonConfig {
    pub core: Config,
    pub history: HistoryConfig,
    pub http: HttpConfig,
    pub logging: LoggingConfig,
    pub restarts: RestartConfig,
    pub zookeeper: ZooKeeperConfig,
}

impl DaemonConfig {
    /// Returns the commented sample file.
    pub fn sample() -> String {
        [
            super::sample(),
            LoggingConfig::sample(),
            RestartConfig::sample(),
            HttpConfig::sample(),
            HistoryConfig::sample(),
            ZooKeeperConfig::sample(),
        ]
        .concat()
    }

    pub(super) fn has(name: &str) -> bool {
        [
            Config::has,
            HistoryConfig::has,
            HttpConfig::has,
            LoggingConfig::has,
            RestartConfig::has,
            ZooKeeperConfig::has,
        ]
        .iter()
        .any(|has| has(name))
    }

    /// Returns the settings that have a default value.
    pub(super) fn defaults() -> Table {
        let mut defaults = Config::default().table();
        defaults.extend(HistoryConfig::default().table());
        defaults.extend(HttpConfig::default().table());
        defaults.extend(LoggingConfig::default().table());
        defaults.extend(RestartConfig::default().table());
        defaults.extend(ZooKeeperConfig::default().table());
        defaults
    }

    /// Deserializes each setting into the group that declares it.
    pub(super) fn from_table(mut settings: Table) -> Result<DaemonConfig, toml::de::Error> {
        Ok(DaemonConfig {
            history: take::<HistoryConfig>(&mut settings).try_into()?,
            http: take::<HttpConfig>(&mut settings).try_into()?,
            logging: take::<LoggingConfig>(&mut settings).try_into()?,
            restarts: take::<RestartConfig>(&mut settings).try_into()?,
            zookeeper: take::<ZooKeeperConfig>(&mut settings).try_into()?,
            // This group also rejects unknown names.
            core: settings.try_into()?,
        })
    }
}

/// Removes the settings of the group `G` from `settings`, and returns them.
fn take<G: Group>(settings: &mut Table) -> Table {
    let remove = |name: &str| Some((name.to_owned(), settings.remove(name)?));
    G::SETTINGS.iter().map(|setting| setting.name).filter_map(remove).collect()
}
