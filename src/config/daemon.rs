//! Merges the layers of a daemon's settings, and validates the result.

use super::{Config, DEFAULT_FILE, Flags, Problems, Span, layers};
use crate::error::Error;
use crate::util::input;
use crate::util::panics::contained;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The settings that could be read, and the problems found in them.
pub(crate) struct Examined {
    pub config: Config,
    pub problems: Problems,
}

impl Examined {
    /// Returns the settings, or an error that lists the problems.
    pub fn into_valid(self) -> Result<Config, Error> {
        self.problems.into_result().map(|()| self.config)
    }
}

impl Config {
    /// Reads the sources of [`Config::of_process`]. Fails only if the file is unreadable.
    pub(crate) fn examine_process(file: Option<&Path>, flags: Flags) -> Result<Examined, Error> {
        Config::examine(file.or(named_file().as_deref()), environment(), flags)
    }

    /// Reads the sources of [`Config::of_daemon`]. Fails only if the file is unreadable.
    pub(crate) fn examine_daemon(file: Option<&Path>, flags: Flags) -> Result<Examined, Error> {
        let default_file = || Some(PathBuf::from(DEFAULT_FILE)).filter(|usual| usual.exists());
        let file = file.map(Path::to_owned).or_else(named_file).or_else(default_file);
        Config::examine(file.as_deref(), environment(), flags)
    }

    /// Reads only the given sources. Fails only if the file is unreadable.
    pub(crate) fn examine(
        file: Option<&Path>,
        environment: impl Iterator<Item = (String, String)>,
        flags: Flags,
    ) -> Result<Examined, Error> {
        let mut problems = Problems::default();
        let environment = Vec::from_iter(environment);

        let mut layers = layers::unit_defaults(&environment);
        if let Some(path) = file {
            let layer = contained(|| layers::from_file(path, &mut problems))
                .map_err(|why| Error::Configuration(format!("{}: {why}", path.display())))?;
            layers.extend(layer?);
        }
        layers.extend(layers::from_environment(environment.into_iter(), &mut problems));
        layers.extend(flags.0);
        let has_election_timeout = layers.contains_key("election_timeout");
        let mut config = layers
            .try_into::<Config>()
            .map_err(|error| Error::Configuration(error.message().to_owned()))?;

        if !has_election_timeout && config.heartbeat.0 > config.election_timeout.0 / 4 {
            // The usual default would be invalid beside so slow a heartbeat.
            config.election_timeout = Span::secs(1);
        }
        for entry in config.join.iter_mut().chain(&mut config.bootstrap) {
            *entry = input::pasted(entry).to_owned();
        }

        config.find_problems(&mut problems);
        Ok(Examined { config, problems })
    }
}

fn named_file() -> Option<PathBuf> {
    std::env::var_os("KEEPFS_CONFIG").map(PathBuf::from)
}

fn environment() -> impl Iterator<Item = (String, String)> {
    let text = |(name, value): (OsString, OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    std::env::vars_os().filter_map(text)
}
