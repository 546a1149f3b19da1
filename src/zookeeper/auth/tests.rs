//! Tests of logins, certificate subjects and the file of SASL users.

use super::*;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

/// The identity for `super:test`.
const SUPER: &str = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";

fn connect(policy: Policy) -> Login {
    Authenticator(Arc::new(policy)).connect("::ffff:10.0.0.7".parse().unwrap())
}

fn ids(login: &Login) -> Vec<&str> {
    login.credentials().identities.iter().map(|identity| identity.id.as_str()).collect()
}

#[test]
fn only_the_super_password_makes_an_administrator() {
    let policy = Policy { super_digest: Some(SUPER.into()), skip_acl: true, ..Policy::default() };
    let mut login = connect(policy);
    login.add_auth("digest", b"super:wrong").unwrap();
    login.add_auth("digest", SUPER.as_bytes()).unwrap();
    assert!(login.credentials().is_superuser && !login.is_administrator());
    login.add_auth("digest", b"super:test").unwrap();
    assert!(login.is_administrator());
}

#[test]
fn identities_are_deduplicated_and_bounded() {
    let mut login = connect(Policy::default());
    login.add_auth("digest", b"super:test").unwrap();
    login.add_auth("digest", b"super:test").unwrap();
    login.add_auth("ip", b"10.9.9.9").unwrap();
    assert_eq!(ids(&login), ["10.0.0.7", SUPER]);
    assert_eq!(login.add_auth("digest", &[b'x'; IDENTITY_BYTES_MAX]), Err(AuthFailed::TooLarge));
    for user in 2..IDENTITIES_MAX {
        login.add_auth("digest", format!("{user}:x").as_bytes()).unwrap();
    }
    assert_eq!(login.add_auth("digest", b"last:x"), Err(AuthFailed::TooLarge));
}

#[test]
fn an_auth_packet_cannot_claim_a_verified_scheme() {
    let required_schemes = vec![Scheme::Sasl, Scheme::X509];
    let mut login = connect(Policy { required_schemes, ..Policy::default() });
    assert_eq!(login.add_auth("sasl", b"bob"), Err(AuthFailed::UnknownScheme));
    assert_eq!(login.add_auth("x509", b"CN=bob"), Err(AuthFailed::NoCertificate));
    assert_eq!(login.sasl(b"", [0; 16]).err(), Some(AuthFailed::SaslDisabled));
    assert_eq!(login.sasl(&[TICKET_TAG], [0; 16]).err(), Some(AuthFailed::KerberosDisabled));
    login.add_auth("ensemble", b"any").unwrap();
    login.add_auth("digest", b"bob:x").unwrap();
    assert!(!login.is_admitted());
}

#[test]
fn a_subject_is_spelled_as_in_java() {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Müller, Inc.");
    params.distinguished_name.push(DnType::CommonName, " a=b#c ");
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 12]), "Dr");
    let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let mut login = connect(Policy::default());
    login.add_certificate(&certificate.der()[..100]);
    login.add_certificate(certificate.der());
    assert_eq!(ids(&login)[1..], [r"2.5.4.12=#0c024472,CN=\ a\=b\#c\ ,O=Müller\, Inc."]);
}

#[test]
fn errors_in_the_users_file_name_the_line_but_not_its_text() {
    let users = SaslUsers::parse("# brokers\r\n\r\nkafka = a=b\r\n").unwrap();
    assert_eq!(users.password("kafka"), Some("a=b"));
    for (text, error) in [
        ("a=1\nsecret", "line 2 is not USER=PASSWORD"),
        ("a= ", "line 1 is not USER=PASSWORD"),
        ("a=1\na =2", "line 2 repeats a user"),
    ] {
        assert_eq!(SaslUsers::parse(text).err().as_deref(), Some(error));
    }
}

#[test]
fn quotes_and_jaas_lines_are_refused_and_other_passwords_are_kept() {
    for line in [
        "  user_bob=\"secret\"",
        "user_bob = \"secret\"; // the broker",
        "user_bob=\"secret\"//c",
        "DigestLoginModule required user_al=\"secret\" user_bob=\"secret\";",
        "bob='secret'",
        "bob=“secret”",
        "\"bob\"=secret",
        "\"bob=secret\"",
    ] {
        let error = SaslUsers::parse(&format!("a=1\r{line}")).err().expect(line);
        assert!(error.starts_with("line 2 has quotes") && !error.contains("secret"), "{error}");
    }

    for (user, password) in
        [("user_1", "a;"), ("b", "a;"), ("b", "\"a"), ("b", "'a'b"), ("b", "a #")]
    {
        let users = SaslUsers::parse(&format!("a=1\n\u{feff}{user}={password}")).unwrap();
        assert_eq!(users.password(user), Some(password));
    }
}
