//! The settings of the HTTP port.

use super::Problems;
use super::schema::{Group, Setting, settings};
use super::validate::{check_host_port, check_secret_path};
use crate::console::Settings;
use std::path::PathBuf;

settings! {
    /// The settings whose names start with `http`.
    pub(crate) struct HttpConfig;

    /// The HOST:PORT on which to serve /healthz, /readyz, /metrics and the web console. A bare port
    /// means 127.0.0.1. Other hosts get the console only with `http_certificate`. Default: no
    /// listener.
    http: Option<String> = None, example "\"7480\"";
    /// A PEM file with the certificate, chain and private key for `http`, which then accepts only
    /// TLS. It is read again when it changes.
    http_certificate: Option<PathBuf> = None, example "\"/etc/keepfs-http.pem\"";
}

impl HttpConfig {
    /// Returns the listener's settings, or `None` if it has no address.
    pub fn listener(&self) -> Option<Settings> {
        let given = self.http.as_deref()?.trim();
        let is_port = given.parse::<u16>().is_ok();
        let address = if is_port { format!("127.0.0.1:{given}") } else { given.to_owned() };
        Some(Settings {
            address,
            certificate: self.http_certificate.clone(),
            machine_name: super::host_name(),
        })
    }

    /// Returns the names of the settings whose values differ in `other`.
    pub fn differences(&self, other: &HttpConfig) -> Vec<String> {
        self.changed_in(other)
    }

    /// Adds the invalid values. `taken` are the addresses of the daemon's other listeners.
    pub(super) fn find_problems<'a>(
        &self,
        mut taken: impl Iterator<Item = &'a String>,
        problems: &mut Problems,
    ) {
        if let Some(path) = &self.http_certificate {
            check_secret_path("http_certificate", path, problems);
        }
        let Some(Settings { address, .. }) = self.listener() else {
            if self.http_certificate.is_some() && !problems.has("http") {
                problems.add("http_certificate", "http_certificate has no effect without http");
            }
            return;
        };
        let explain = |why| format!("http takes a port from 1 to 65535, or HOST:PORT: {why}");
        problems.check(&["http"], check_host_port(&address).map_err(explain));
        if taken.any(|other| *other == address) {
            problems.add("http", format!("http ({address}) needs a port of its own"));
        }
    }
}
