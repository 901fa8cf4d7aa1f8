//! Invariants that must hold for any bytes that an untrusted peer presents as certificates. `tests/fuzz` checks them.

use std::sync::LazyLock;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::KeyUsage;

use super::certificate::{Certificate, ChainRole};
use super::chain::CertChain;
use super::trust::TrustStore;

const HOST: &str = "roost.example";

/// A leaf, its issuer, and the root.
static GENUINE_CHAIN: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| issue().unwrap_or_default());

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn issue() -> Result<Vec<CertificateDer<'static>>, rcgen::Error> {
    let root = CertifiedIssuer::self_signed(ca_params("root"), KeyPair::generate()?)?;
    let issuer = CertifiedIssuer::signed_by(ca_params("issuer"), KeyPair::generate()?, &root)?;
    let leaf = CertificateParams::new([HOST, "*.etcd", "10.0.0.1"].map(String::from))?;
    Ok(vec![leaf.signed_by(&KeyPair::generate()?, &issuer)?.der().clone(), issuer.der().clone(), root.der().clone()])
}

/// Returns a leaf and its issuer, which [`is_trusted`] accepts in this process.
pub fn genuine_chain() -> Vec<Vec<u8>> {
    GENUINE_CHAIN.iter().take(2).map(|certificate| certificate.to_vec()).collect()
}

/// Parses a chain as a handshake does. Panics if a forged leaf is trusted, or if normalization changes its meaning.
pub fn is_trusted(presented: &[&[u8]]) -> bool {
    let presented: Vec<_> = presented.iter().map(|bytes| CertificateDer::from(*bytes)).collect();
    let Some(Ok(chain)) = presented.split_first().map(|(leaf, others)| CertChain::parse(leaf, others)) else {
        return false;
    };
    let facts = |one: &Certificate| (one.hosts(), one.validity(), one.public_key().to_vec(), one.unsupported_key());
    for certificate in chain.certificates() {
        let normal = certificate.normalize(ChainRole::Issuer).and_then(|normal| Certificate::parse(&normal.der));
        assert_eq!(normal.as_ref().map(facts), Some(facts(certificate)));
        certificate.can_be_ca();
    }
    let is_named = ServerName::try_from(HOST).is_ok_and(|host| chain.has_name(&host));
    let store = TrustStore::new(GENUINE_CHAIN.get(2..).unwrap_or_default());
    let is_trusted = store.verify(&chain, KeyUsage::client_auth(), UnixTime::now()).is_ok();
    let mut genuine = GENUINE_CHAIN.iter().filter_map(|one| Certificate::parse(one));
    assert!(!is_trusted || genuine.any(|one| one.tbs_der == chain.leaf().tbs_der));
    is_trusted && is_named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_early_among_intermediates_of_one_name() {
        let twin = || CertifiedIssuer::self_signed(ca_params("twin"), KeyPair::generate().unwrap()).unwrap();
        let twins = [(); 8].map(|()| twin());
        let leaf = CertificateParams::default().signed_by(&KeyPair::generate().unwrap(), &twins[0]).unwrap();
        let chain = CertChain::parse(leaf.der(), &twins.each_ref().map(|twin| twin.der().clone())).unwrap();
        // Without `VISITS_MAX`, this chain would stay below webpki's own limit and fail with a different error.
        let result = chain.verify(&[], KeyUsage::client_auth(), UnixTime::now());
        assert_eq!(result, Err(webpki::Error::MaximumPathBuildCallsExceeded));
    }
}
