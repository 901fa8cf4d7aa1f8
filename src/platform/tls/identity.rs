//! Loads this side's certificate chain and private key. Verifying the chain is left to the peer.

use std::sync::Arc;

use der::asn1::{AnyRef, BitStringRef};
use der::{Decode, Encode, Sequence};
use roost_config::PemFile;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};
use x509_cert::spki::SubjectPublicKeyInfoRef;

use super::certificate::Certificate;
use super::chain::CertChain;
use super::files::{Pem, Reloadable};
use super::{PROVIDER, TlsError, diagnostics};

const SUPPORTED_KEYS: &str = "P-256, P-384, Ed25519, or RSA of 2048, 3072 or 4096 bits with the usual exponent";

pub(super) type Identity = Reloadable<CertifiedKey, 2>;

pub(super) fn load(certificate_and_key: [PemFile; 2]) -> Result<Arc<Identity>, TlsError> {
    Reloadable::load("certificate", certificate_and_key, parse_identity)
}

pub(super) fn chain_of(identity: &Identity) -> Option<CertChain> {
    let current = identity.current();
    let (leaf, intermediates) = current.cert.split_first()?;
    CertChain::parse(leaf, intermediates).ok()
}

fn parse_identity([certificate_file, key_file]: &[Pem; 2]) -> Result<CertifiedKey, TlsError> {
    let mut chain = certificate_file.certificates()?;
    let key = key_file.private_key()?;
    let first = chain.first().and_then(|first| Certificate::parse(first));
    let first = first.ok_or_else(|| certificate_file.error(diagnostics::DAMAGED_CERT))?;
    let Some(key) = signing_key(&key).or_else(|| signing_key(&with_public_key(&key, &first)?)) else {
        return Err(match first.unsupported_key() {
            Some(kind) => certificate_file.error(diagnostics::unsupported_key(&kind)),
            None => key_file.error(format!(
                "is not a key that Roost can use ({SUPPORTED_KEYS}); {}",
                diagnostics::reissue_hint(None)
            )),
        });
    };
    let has_key = |cert: Certificate| key.public_key().is_some_and(|public| *public == *cert.public_key());
    let Some(leaf) = chain.iter().position(|cert| Certificate::parse(cert).is_some_and(has_key)) else {
        return Err(key_file.error(format!("is not the key of a certificate in {}", certificate_file.path().display())));
    };
    // Some tools write the CA first.
    chain[..=leaf].reverse();
    Ok(CertifiedKey::new(chain, key))
}

/// Like Go, detects the key format from the content, not from the PEM label.
fn signing_key(key: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let formats = [PrivateKeyDer::Pkcs8(key.into()), PrivateKeyDer::Pkcs1(key.into()), PrivateKeyDer::Sec1(key.into())];
    formats.iter().find_map(|key| PROVIDER.key_provider.load_private_key(key.clone_key()).ok())
}

/// Java writes EC keys without the optional public key (RFC 5915), but `ring` requires and checks it.
fn with_public_key(key: &[u8], certificate: &Certificate) -> Option<Vec<u8>> {
    let outer = Vec::<AnyRef<'_>>::from_der(key).ok()?;
    let inside_pkcs8 = outer.get(2).and_then(|wrapped| Vec::<AnyRef<'_>>::from_der(wrapped.value()).ok());
    let [version, secret, ..] = inside_pkcs8.unwrap_or(outer)[..] else { return None };
    let public = SubjectPublicKeyInfoRef::from_der(certificate.public_key()).ok()?.subject_public_key;
    EcPrivateKey { version, secret, public }.to_der().ok()
}

#[derive(Sequence)]
struct EcPrivateKey<'k> {
    version: AnyRef<'k>,
    secret: AnyRef<'k>,
    #[asn1(context_specific = "1")]
    public: BitStringRef<'k>,
}
