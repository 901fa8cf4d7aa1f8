//! What must hold for any bytes that a stranger shows as its certificates. `tests/fuzz` searches for exceptions.

use std::sync::LazyLock;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::KeyUsage;

use super::certificate::{Certificate, ChainRole};
use super::chain::Chain;
use super::trust::TrustStore;

const HOST: &str = "roost.example";

/// A leaf, its issuer, and the root.
static GENUINE: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| issue().unwrap_or_default());

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn issue() -> Result<Vec<CertificateDer<'static>>, rcgen::Error> {
    let root = CertifiedIssuer::self_signed(authority("root"), KeyPair::generate()?)?;
    let issuer = CertifiedIssuer::signed_by(authority("issuer"), KeyPair::generate()?, &root)?;
    let leaf = CertificateParams::new([HOST, "*.etcd", "10.0.0.1"].map(String::from))?;
    Ok(vec![leaf.signed_by(&KeyPair::generate()?, &issuer)?.der().clone(), issuer.der().clone(), root.der().clone()])
}

/// Returns a leaf and its issuer, which [`is_trusted`] accepts in this process.
pub fn genuine_chain() -> Vec<Vec<u8>> {
    GENUINE.iter().take(2).map(|certificate| certificate.to_vec()).collect()
}

/// Reads all that a handshake reads. Panics if a forged leaf is trusted, or if a normal form says something new.
pub fn is_trusted(shown: &[&[u8]]) -> bool {
    let shown: Vec<_> = shown.iter().map(|bytes| CertificateDer::from(*bytes)).collect();
    let Some(Ok(chain)) = shown.split_first().map(|(leaf, others)| Chain::parse(leaf, others)) else { return false };
    let facts = |one: &Certificate| (one.hosts(), one.validity(), one.public_key().to_vec(), one.unsupported_key());
    for certificate in chain.certificates() {
        let normal = certificate.normalize(ChainRole::Issuer).and_then(|normal| Certificate::parse(&normal.der));
        assert_eq!(normal.as_ref().map(facts), Some(facts(certificate)));
        certificate.may_be_authority();
    }
    let is_named = ServerName::try_from(HOST).is_ok_and(|host| chain.has_name(&host));
    let store = TrustStore::new(GENUINE.get(2..).unwrap_or_default());
    let is_trusted = store.verify(&chain, KeyUsage::client_auth(), UnixTime::now()).is_ok();
    let mut genuine = GENUINE.iter().filter_map(|one| Certificate::parse(one));
    assert!(!is_trusted || genuine.any(|one| one.signed == chain.leaf().signed));
    is_trusted && is_named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_early_among_intermediates_of_one_name() {
        let twin = || CertifiedIssuer::self_signed(authority("twin"), KeyPair::generate().unwrap()).unwrap();
        let twins = [(); 8].map(|()| twin());
        let leaf = CertificateParams::default().signed_by(&KeyPair::generate().unwrap(), &twins[0]).unwrap();
        let chain = Chain::parse(leaf.der(), &twins.each_ref().map(|twin| twin.der().clone())).unwrap();
        // webpki's own limit is too high for this chain, which it would end with another error.
        let verdict = chain.verify(&[], KeyUsage::client_auth(), UnixTime::now());
        assert_eq!(verdict, Err(webpki::Error::MaximumPathBuildCallsExceeded));
    }
}
