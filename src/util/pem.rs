//! Reads the certificates and keys in PEM files, and says what is wrong with those that TLS cannot
//! use. No error repeats a part of the file.

use super::input;
use super::tls_provider::tls_provider;
use memchr::memmem;
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor, alg_id};

/// The keys with which the TLS provider can sign.
const SUPPORTED_KEYS: &str = "RSA of 2048 to 4096 bits, the curve P-256 or P-384, or Ed25519";
/// Keys that OpenSSL and Java can use and the TLS provider cannot, by their encoded object id.
const UNSUPPORTED_KEYS: [(&[u8], &str); 4] = [
    (b"\x06\x05\x2b\x81\x04\x00\x23", "the curve P-521"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "the curve secp256k1"),
    (b"\x06\x03\x2b\x65\x71", "the curve Ed448"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "RSA-PSS"),
];
/// The size of an encoded public RSA key of 2048 bits, with its algorithm and the least exponent.
const RSA_KEY_BYTES_MIN: usize = 288;

/// Returns the certificates in a file, which must have at least one.
pub(crate) fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = normalize(file);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();

    match found.map_err(|error| explain(&error, &text))? {
        found if !found.is_empty() => Ok(found),
        _ if file.contains(&0) => Err("the file is UTF-16, or binary such as DER, PKCS #12 or \
                                       JKS: convert it to PEM in UTF-8"
            .into()),
        _ => Err("the file has no PEM certificate".into()),
    }
}

/// Returns the first private key in a file, if TLS can sign with it.
pub(crate) fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = normalize(file);
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|it| explain(&it, &text))?;

    match tls_provider().key_provider.load_private_key(key.clone_key()) {
        Ok(_) => Ok(key),
        Err(_) => Err(format!("the private key {}", unsupported(key.secret_der()))),
    }
}

/// Fails if TLS cannot verify the certificates that this CA has signed.
pub(crate) fn check_authority(authority: &TrustAnchor<'_>) -> Result<(), String> {
    // The key starts with its algorithm, after one byte each for the type and the length.
    let key = authority.subject_public_key_info.as_ref();
    let is_for = |algorithm: &[u8]| key.get(2..).is_some_and(|it| it.starts_with(algorithm));

    let algorithms = tls_provider().signature_verification_algorithms.all;
    let is_known = algorithms.iter().any(|it| is_for(&it.public_key_alg_id()));
    let is_short = is_for(&alg_id::RSA_ENCRYPTION) && key.len() < RSA_KEY_BYTES_MIN;
    if is_known && !is_short { Ok(()) } else { Err(format!("its key {}", unsupported(key))) }
}

/// Puts each marker at the start of a line. The parser silently skips a block whose marker follows
/// a byte order mark, an indentation, or the end of a file that had no last newline before `cat`.
fn normalize(file: &[u8]) -> String {
    let text = String::from_utf8_lossy(file).replace('\u{feff}', "");
    Vec::from_iter(input::lines(&text)).join("\n").replace("----------BEGIN ", "-----\n-----BEGIN ")
}

fn explain(error: &Error, text: &str) -> String {
    let is_encrypted =
        text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED");

    match error {
        Error::MissingSectionEnd { .. } => "a PEM block has no END line: copy it again",
        Error::IllegalSectionStart { .. } => "a BEGIN line does not end with five dashes",
        _ if is_encrypted => {
            "the key is encrypted: replace it with the output of `openssl pkey -in FILE`"
        }
        Error::NoItemsFound => "the file has no PEM private key: append it",
        _ => "a PEM block is not base64: copy it again",
    }
    .into()
}

fn unsupported(key: &[u8]) -> String {
    let known = UNSUPPORTED_KEYS.iter().find(|(id, _)| memmem::find(key, id).is_some());
    match known {
        Some((_, kind)) => format!("uses {kind}, which keepfs lacks: use {SUPPORTED_KEYS}"),
        None => format!("is damaged, or is not one of these: {SUPPORTED_KEYS}"),
    }
}
