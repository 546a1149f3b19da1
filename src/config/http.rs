//! The settings of the HTTP port, and their validation.

use super::validate::{check_host_port, check_secret_path};
use super::{Config, Problems};
use crate::console::Settings;

impl Config {
    /// Returns the listener's settings, or `None` if it has no address.
    pub(crate) fn http_listener(&self) -> Option<Settings> {
        let given = self.http.as_deref()?.trim();
        let is_port = given.parse::<u16>().is_ok();
        let address = if is_port { format!("127.0.0.1:{given}") } else { given.to_owned() };
        Some(Settings {
            address,
            certificate: self.http_certificate.clone(),
            machine_name: super::host_name(),
        })
    }

    pub(super) fn check_http(&self, problems: &mut Problems) {
        if let Some(path) = &self.http_certificate {
            check_secret_path("http_certificate", path, problems);
        }
        let Some(Settings { address, .. }) = self.http_listener() else {
            if self.http_certificate.is_some() && !problems.has("http") {
                problems.add("http_certificate", "http_certificate has no effect without http");
            }
            return;
        };
        let explain = |why| format!("http takes a port from 1 to 65535, or HOST:PORT: {why}");
        problems.check(&["http"], check_host_port(&address).map_err(explain));

        let mut taken = self.listen.iter().chain(self.zookeeper_addresses().map(|(_, it)| it));
        if taken.any(|other| *other == address) {
            problems.add("http", format!("http ({address}) needs a port of its own"));
        }
    }
}
