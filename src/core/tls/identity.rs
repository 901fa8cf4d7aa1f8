//! A side's own certificates with their key. Only the other side judges the certificates.

use std::sync::Arc;

use der::asn1::{AnyRef, BitStringRef};
use der::{Decode, Encode, Sequence};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};
use x509_cert::spki::SubjectPublicKeyInfoRef;

use super::certificate::Certificate;
use super::chain::Chain;
use super::files::{Pem, Watched};
use super::{PROVIDER, TlsError, wording};
use crate::config::PemFile;

const USABLE_KEYS: &str = "P-256, P-384, Ed25519, or RSA of 2048, 3072 or 4096 bits with the usual exponent";

pub(super) type Identity = Watched<CertifiedKey, 2>;

pub(super) fn load(certificate_and_key: [PemFile; 2]) -> Result<Arc<Identity>, TlsError> {
    Watched::load("certificate", certificate_and_key, pair)
}

pub(super) fn chain_of(identity: &Identity) -> Option<Chain> {
    let own = identity.current();
    let (leaf, intermediates) = own.cert.split_first()?;
    Chain::parse(leaf, intermediates).ok()
}

fn pair([certificate_file, key_file]: &[Pem; 2]) -> Result<CertifiedKey, TlsError> {
    let (mut chain, key) = (certificate_file.certificates()?, key_file.private_key()?);
    let first = chain.first().and_then(|first| Certificate::parse(first));
    let first = first.ok_or_else(|| certificate_file.fault(wording::DAMAGED))?;
    let Some(key) = signing_key(&key).or_else(|| signing_key(&with_public_key(&key, &first)?)) else {
        return Err(match first.unsupported_key() {
            Some(kind) => certificate_file.fault(wording::unsupported_key(&kind)),
            None => key_file.fault(format!("is no key that Roost can use ({USABLE_KEYS}); {}", wording::reissue(None))),
        });
    };
    let has_key = |one: Certificate| key.public_key().is_some_and(|public| *public == *one.public_key());
    let Some(leaf) = chain.iter().position(|one| Certificate::parse(one).is_some_and(has_key)) else {
        return Err(key_file.fault(format!("is not the key of a certificate in {}", certificate_file.path().display())));
    };
    // Some tools write the CA first.
    chain[..=leaf].reverse();
    Ok(CertifiedKey::new(chain, key))
}

/// Like Go, this tells the format by the content and not by the label of the block.
fn signing_key(key: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let formats = [PrivateKeyDer::Pkcs8(key.into()), PrivateKeyDer::Pkcs1(key.into()), PrivateKeyDer::Sec1(key.into())];
    formats.iter().find_map(|key| PROVIDER.key_provider.load_private_key(key.clone_key()).ok())
}

/// Java writes elliptic keys without their public part (RFC 5915). ring demands that part, and checks it.
fn with_public_key(key: &[u8], certificate: &Certificate) -> Option<Vec<u8>> {
    let outer = Vec::<AnyRef<'_>>::from_der(key).ok()?;
    let inside_pkcs8 = outer.get(2).and_then(|wrapped| Vec::<AnyRef<'_>>::from_der(wrapped.value()).ok());
    let [version, secret, ..] = inside_pkcs8.unwrap_or(outer)[..] else { return None };
    let public = SubjectPublicKeyInfoRef::from_der(certificate.public_key()).ok()?.subject_public_key;
    EllipticKey { version, secret, public }.to_der().ok()
}

#[derive(Sequence)]
struct EllipticKey<'k> {
    version: AnyRef<'k>,
    secret: AnyRef<'k>,
    #[asn1(context_specific = "1")]
    public: BitStringRef<'k>,
}
