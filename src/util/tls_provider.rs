//! The cryptography of all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns the provider that uses ring, which backups and the identities of hosts need anyway.
#[expect(deprecated, reason = "the provider with post-quantum key exchange builds AWS-LC")]
pub fn tls_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
