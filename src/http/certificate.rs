//! A server's TLS certificate, which is read again when its file changes.

use crate::error::Error;
use crate::util::panics::contained;
use crate::util::tls_provider::tls_provider;
use crate::util::{input, pem};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{InconsistentKeys, ServerConfig};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The largest PEM file, in bytes.
const FILE_MAX: u64 = 1 << 20;

/// A certificate chain and its key, from one PEM file.
pub(crate) struct Certificate {
    /// The name of the setting that gives `path`, for messages.
    setting: &'static str,
    path: PathBuf,
    /// The file as it was last read, valid or not. `None` if it could not be read.
    pem: Option<Vec<u8>>,
    clients: Arc<dyn ClientCertVerifier>,
    config: Arc<ServerConfig>,
}

impl Certificate {
    /// Loads a PEM file with a certificate, its chain and its key.
    pub fn load(setting: &'static str, path: &Path) -> Result<Certificate, Error> {
        Certificate::with_client_verifier(setting, path, WebPkiClientVerifier::no_client_auth())
    }

    /// Like [`Certificate::load`], for a server that verifies the certificates of its clients.
    pub fn with_client_verifier(
        setting: &'static str,
        path: &Path,
        clients: Arc<dyn ClientCertVerifier>,
    ) -> Result<Certificate, Error> {
        let loaded = read(path).and_then(|pem| Ok((configure(&pem, clients.clone())?, pem)));
        let (config, pem) = loaded.map_err(|reason| {
            Error::Configuration(format!("{setting} {}: {reason}", path.display()))
        })?;
        Ok(Certificate { setting, path: path.to_owned(), pem: Some(pem), clients, config })
    }

    /// Returns the configuration for a new connection. While the file is invalid, as it may be
    /// during a renewal, the last valid one stays in use.
    pub fn current(&mut self) -> Arc<ServerConfig> {
        let pem = read(&self.path);
        if pem.as_ref().ok() != self.pem.as_ref() {
            self.pem = pem.clone().ok();
            let (setting, path) = (self.setting, self.path.display());
            match pem.and_then(|pem| configure(&pem, self.clients.clone())) {
                Ok(config) => {
                    log::info!("{setting} {path} has changed and was loaded again");
                    self.config = config;
                }
                Err(reason) => log::warn!("{setting} {path}: {reason}; keeping the last one"),
            }
        }
        self.config.clone()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut pem = Vec::new();
    let read =
        input::open_regular(path).and_then(|file| file.take(FILE_MAX + 1).read_to_end(&mut pem));
    if read.map_err(|error| error.to_string())? as u64 > FILE_MAX {
        return Err(format!("the file is larger than {FILE_MAX} bytes"));
    }
    Ok(pem)
}

fn configure(
    pem: &[u8],
    clients: Arc<dyn ClientCertVerifier>,
) -> Result<Arc<ServerConfig>, String> {
    contained(|| parse(pem, clients))?
}

fn parse(pem: &[u8], clients: Arc<dyn ClientCertVerifier>) -> Result<Arc<ServerConfig>, String> {
    let chain = pem::certificates(pem)?;
    let key = pem::private_key(pem)?;

    let provider = Arc::new(tls_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| {
            builder.with_client_cert_verifier(clients).with_single_cert(chain, key)
        });
    config.map(Arc::new).map_err(|error| explain(&error))
}

fn explain(error: &rustls::Error) -> String {
    let text = error.to_string();

    if *error == rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) {
        "the private key does not belong to the first certificate, which must be the server's"
            .into()
    } else if text.contains("UnsupportedCertVersion") {
        "the certificate needs X.509 version 3: issue it again with a subjectAltName".into()
    } else {
        text
    }
}
