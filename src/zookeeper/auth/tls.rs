//! The TLS configuration of the secure client port.

use crate::error::Error;
use crate::http::Certificate;
use crate::limits::SETTINGS_BYTES_MAX;
use crate::util::tls_provider::tls_provider;
use crate::util::{input, pem};
use crate::zookeeper::settings::TlsSettings;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The server's certificate and the CAs of its clients.
#[derive(Clone)]
pub(crate) struct Tls(Arc<Mutex<Certificate>>);

impl Tls {
    /// Reads the files that the settings name.
    pub fn load(settings: &TlsSettings) -> Result<Tls, Error> {
        Tls::warnings(settings).iter().for_each(|warning| log::warn!("{warning}"));

        let clients = match &settings.client_ca {
            Some(path) => client_verifier(path).map_err(|reason| {
                Error::Configuration(format!("zookeeper_client_ca {}: {reason}", path.display()))
            })?,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        Certificate::with_client_verifier("zookeeper_certificate", &settings.certificate, clients)
            .map(|certificate| Tls(Arc::new(Mutex::new(certificate))))
    }

    /// Returns a warning for each CA whose clients cannot connect. Other clients still can.
    pub fn warnings(settings: &TlsSettings) -> Vec<String> {
        let Some(path) = &settings.client_ca else { return Vec::new() };
        let Ok(authorities) = read_authorities(path) else { return Vec::new() };

        let check = |(authority, number): (_, usize)| {
            let problem = pem::check_authority(authority).err()?;
            Some(format!(
                "zookeeper_client_ca {}: no client of CA number {number} can connect, because \
                 {problem}",
                path.display()
            ))
        };
        authorities.roots.iter().zip(1..).filter_map(check).collect()
    }

    /// Returns the configuration for a new connection, with the certificate that is now on disk.
    /// Another thread reads it, so that a slow disk delays no connected client. Returns `None` if
    /// the runtime stops.
    pub async fn current(self) -> Option<Arc<ServerConfig>> {
        let mut certificate = self.0.lock_owned().await;
        tokio::task::spawn_blocking(move || certificate.current()).await.ok()
    }
}

fn client_verifier(path: &Path) -> Result<Arc<dyn ClientCertVerifier>, Box<dyn std::error::Error>> {
    let roots = read_authorities(path)?;
    let provider = Arc::new(tls_provider());
    Ok(WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build()?)
}

fn read_authorities(path: &Path) -> Result<RootCertStore, Box<dyn std::error::Error>> {
    let file = input::read(input::open_regular(path)?, SETTINGS_BYTES_MAX)?;
    let mut roots = RootCertStore::empty();
    for certificate in pem::certificates(&file)? {
        roots.add(certificate)?;
    }
    Ok(roots)
}
