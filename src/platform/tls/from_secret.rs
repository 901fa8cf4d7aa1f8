//! Certificates that are derived from the cluster secret, so that nodes need no files for TLS between them.
//!
//! Each secret gives one Ed25519 key and one self-signed certificate, the same on every node. A node presents that of
//! its first secret and trusts those of all, so the certificates follow a rotation. They do not expire.

use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};
use roost_config::{NODE_SERVER_NAME, Secret};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::files::Reloadable;
use super::identity::Identity;
use super::trust::TrustStore;
use super::{CaBundle, PROVIDER, TlsError};

const KEY_CONTEXT: &str = "roost 2026 key of the peer certificate v1";
const SALT: [u8; 16] = *b"roost peer tls 1";
/// Whoever connects sees the public key, and can test guessed secrets against it. bcrypt makes each guess slow.
const BCRYPT_COST: u32 = 10;
/// What precedes the seed of an Ed25519 key in PKCS#8 (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

#[derive(Clone)]
pub(super) struct SecretCertificates {
    pub identity: Arc<Identity>,
    trusted: Arc<Reloadable<TrustStore, 1>>,
}

impl SecretCertificates {
    pub fn new(secrets: &[Secret]) -> Result<Self, TlsError> {
        let (identity, trusted) = derive_all(secrets)?;
        Ok(SecretCertificates { identity: Reloadable::in_memory(identity), trusted: Reloadable::in_memory(trusted) })
    }

    pub fn ca_bundle(&self) -> Arc<CaBundle> {
        CaBundle::from_store("cluster.secret", self.trusted.clone())
    }

    pub fn replace(&self, secrets: &[Secret]) -> Result<(), TlsError> {
        let (identity, trusted) = derive_all(secrets)?;
        self.trusted.replace(trusted);
        self.identity.replace(identity);
        Ok(())
    }
}

fn derive_all(secrets: &[Secret]) -> Result<(CertifiedKey, TrustStore), TlsError> {
    let derived: Result<Vec<CertifiedKey>, _> = secrets.iter().map(derive).collect();
    let derived = derived.map_err(|error| TlsError::Derivation(error.to_string()))?;
    let certificates: Vec<CertificateDer<'_>> = derived.iter().flat_map(|key| key.cert.clone()).collect();
    let first = derived.into_iter().next().ok_or(TlsError::Unset("cluster.secret"))?;
    Ok((first, TrustStore::new(&certificates)))
}

fn derive(secret: &Secret) -> Result<CertifiedKey, tower::BoxError> {
    // bcrypt takes at most 72 bytes, and gives 24.
    let digest = blake3::derive_key(KEY_CONTEXT, secret.expose().as_bytes());
    let seed = blake3::keyed_hash(&digest, &bcrypt::bcrypt(BCRYPT_COST, SALT, &digest));
    let key = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], seed.as_bytes()].concat());
    let signer = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?;
    let certificate = CertificateParams::new([NODE_SERVER_NAME.to_owned()])?.self_signed(&signer)?;
    Ok(CertifiedKey::new(vec![certificate.der().clone()], PROVIDER.key_provider.load_private_key(key.into())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes compare whole certificates, so one that another release derives differently would split the cluster.
    #[test]
    fn a_secret_gives_the_same_certificate_in_every_release() {
        let derived = derive(&Secret::new("0123456789abcdef")).unwrap();
        let expected = "94042c9d51ec98723a4882f7d193571535ffdb6a3a339b4384be72c7a867381b";
        assert_eq!(blake3::hash(&derived.cert[0]).to_hex().as_str(), expected);
    }
}
