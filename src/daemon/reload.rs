//! Reloads a daemon's settings on SIGHUP. Only `log` and the mount flags can change at run time.

use super::logging;
use crate::cluster::health::SharedSettings;
use crate::config::Config;
use crate::error::Error;
use signal_hook::consts::SIGHUP;
use std::fs::File;

/// A daemon's current settings, and the means to reload them.
pub struct Settings<'a> {
    pub current: Config,
    /// Reads the settings again. If `None`, SIGHUP stops the daemon.
    pub loader: Option<&'a dyn Fn() -> Result<Config, Error>>,
}

impl<'a> Settings<'a> {
    /// Reads the settings with `read`, now and on each SIGHUP.
    ///
    /// A daemon with a terminal does not reload, because SIGHUP then means that the terminal was
    /// closed.
    pub fn load(read: &'a dyn Fn() -> Result<Config, Error>) -> Result<Settings<'a>, Error> {
        Ok(Settings::with_loaded(read()?, read))
    }

    /// Like [`Settings::load`], with settings that were already read.
    pub fn with_loaded(
        loaded: Config,
        read: &'a dyn Fn() -> Result<Config, Error>,
    ) -> Settings<'a> {
        let has_terminal = File::open("/dev/tty").is_ok();
        Settings { loader: (!has_terminal).then_some(read), ..Settings::fixed(loaded) }
    }

    /// Returns settings that are never reloaded.
    pub fn fixed(loaded: Config) -> Settings<'a> {
        Settings { current: loaded, loader: None }
    }

    pub(super) fn shared(&self) -> SharedSettings {
        let bucket = self.current.bucket.as_deref().unwrap_or_default();
        let mut shared = SharedSettings::from([
            ("bucket".into(), bucket.trim_end_matches('/').into()),
            ("tree_backup".into(), self.current.tree_backup.0.as_millis().to_string()),
        ]);

        if let Some(listener) = self.current.zookeeper_listener() {
            let value = listener.publish_addresses.to_string();
            shared.insert("zookeeper_publish_addresses".into(), value);
        }
        shared
    }

    /// Returns whether `signal` requests a [`Settings::reload`]. Any other signal stops the daemon.
    pub fn is_reload_signal(&self, signal: i32) -> bool {
        signal == SIGHUP && self.loader.is_some()
    }

    /// Reloads the settings, updates the log filter, and calls `apply` to update the mounts.
    ///
    /// Logs the changed settings that need a restart. Invalid settings change nothing.
    pub fn reload(&mut self, apply: impl FnOnce(&Config) -> Result<(), Error>) {
        let Some(loader) = self.loader else { return };
        let new = match loader() {
            Ok(new) => new,
            Err(error) => {
                return log::error!("cannot reload the settings; keeping the old ones: {error}");
            }
        };
        logging::start(&new.log);
        if let Err(error) = apply(&new) {
            log::error!("{error}");
        }
        let effective = Config {
            log: new.log.clone(),
            mount_options: new.mount_options.clone(),
            ..self.current.clone()
        };
        let need_restart = effective.differences(&new);
        if need_restart.is_empty() {
            log::info!("reloaded the settings");
        } else {
            log::warn!(
                "reloaded the settings; restart keepfs to change {}",
                need_restart.join(", ")
            )
        }
        self.current = effective;
    }
}
