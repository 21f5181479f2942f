//! Derives certificates from a shared secret. HKDF turns each secret into the Ed25519 key of a certificate
//! authority. Each process signs a certificate for a random key of its own, and then speaks ordinary mutual TLS.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};
use ring::hkdf::{HKDF_SHA256, Salt};

use ringkeep_base::AccessLevel;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::{Secret, TlsSettings};

/// The inputs of HKDF besides the secret, and the name of the authority. All releases must use the same.
const SALT: &[u8] = b"ringkeep";
const INFO: &[u8] = b"certificate authority 1";
const AUTHORITY: &str = "Ringkeep secret";
/// The bytes before the seed of an Ed25519 key in PKCS #8 (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Returns the certificates of a process: those of `tls`, or new ones from the secret for this access level.
///
/// # Errors
/// `InvalidArgument` if the secret is invalid, or if `tls` has certificates, too.
pub fn certificates(
    tls: &TlsSettings,
    secret: Option<&Secret>,
    level: AccessLevel,
) -> Result<TlsSettings> {
    let Some(secret) = secret else {
        return Ok(tls.clone());
    };
    secret.check(tls)?;
    let failed = |error| {
        Error::new(
            ErrorKind::Internal,
            format!("cannot create a certificate: {error}"),
        )
    };
    Ok(TlsSettings {
        tokens: tls.tokens.clone(),
        ..derive(secret, level).map_err(failed)?
    })
}

fn derive(secret: &Secret, level: AccessLevel) -> Result<TlsSettings, rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority
        .distinguished_name
        .push(DnType::CommonName, AUTHORITY);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let keys = secret
        .reveal()
        .map(authority_key)
        .collect::<Result<Vec<_>, _>>()?;
    let ca = keys.iter().map(|key| Ok(authority.self_signed(key)?.pem()));
    let ca = ca.collect::<Result<String, rcgen::Error>>()?;
    let issuer = Issuer::new(
        authority,
        keys.first().expect("every text has a first part"),
    );
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    // Valid from 1975 to 4096, so that no clock matters.
    let mut own = CertificateParams::new([level.name().to_owned()])?;
    own.distinguished_name
        .push(DnType::CommonName, format!("Ringkeep {level}"));
    let cert = own.signed_by(&key, &issuer)?.pem();
    Ok(TlsSettings {
        cert: Some(cert.into()),
        key: Some(key.serialize_pem().into()),
        ca: Some(ca.into()),
        tokens: None,
    })
}

fn authority_key(secret: &str) -> Result<KeyPair, rcgen::Error> {
    let mut seed = [0; 32];
    let extracted = Salt::new(HKDF_SHA256, SALT).extract(secret.as_bytes());
    let expanded = extracted
        .expand(&[INFO], HKDF_SHA256)
        .and_then(|output| output.fill(&mut seed));
    expanded.expect("the seed is as long as a SHA-256 hash");
    KeyPair::try_from([PKCS8_PREFIX, &seed].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected key comes from `openssl kdf` and `openssl pkey`.
    #[test]
    fn a_secret_gives_the_same_authority_in_every_release() {
        let key = authority_key("0123456789abcdef0123456789abcdef").unwrap();
        let expected = "3d039b284ef51e5ab96e3a73345d0772edb6a8cd868fc1f508913a7d08129100";
        assert_eq!(ringkeep_base::hex::encode(key.public_key_raw()), expected);
    }
}
