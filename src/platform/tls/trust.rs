//! The trust store, which holds the trusted certificates and verifies a peer's chain against them.

use tokio_rustls::rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use tokio_rustls::rustls::{DistinguishedName, Error};
use webpki::KeyUsage;

use super::certificate::{Certificate, ChainRole};
use super::chain::CertChain;
use super::diagnostics::{self, PIN_HINT, RENEW_CA_HINT, certificate_error, format_date};

#[derive(Debug)]
pub(super) struct TrustStore {
    roots: Vec<TrustedCert>,
    /// The CA names that are sent to clients, to help them choose a certificate.
    pub subjects: Vec<DistinguishedName>,
}

#[derive(Debug)]
struct TrustedCert {
    certificate: Certificate,
    anchor: TrustAnchor<'static>,
    validity: [i64; 2],
}

impl TrustedCert {
    fn parse(bytes: &CertificateDer<'_>) -> Option<Self> {
        let certificate = Certificate::parse(bytes)?;
        let anchor = webpki::anchor_from_trusted_cert(&certificate.normalize(ChainRole::Issuer)?.der).ok()?.to_owned();
        Some(TrustedCert { validity: certificate.validity()?, certificate, anchor })
    }

    /// Returns why this certificate cannot act as a CA. webpki checks only the name and key of a trust anchor.
    fn issuer_error(&self, now: UnixTime) -> Option<String> {
        let [start, expiry] = self.validity;
        let now = now.as_secs().cast_signed();
        if !self.certificate.can_be_ca() {
            return Some(format!("the certificate's issuer lacks basicConstraints=CA:TRUE; {PIN_HINT}"));
        }
        if now < start {
            return Some(format!("the certificate's CA is not valid before {}; check the clocks", format_date(start)));
        }
        (now > expiry).then(|| format!("the certificate's CA expired at {}; {RENEW_CA_HINT}", format_date(expiry)))
    }
}

impl TrustStore {
    /// Like Go, this skips certificates that it cannot read.
    pub fn new(certificates: &[CertificateDer<'_>]) -> Self {
        let roots: Vec<TrustedCert> = certificates.iter().filter_map(TrustedCert::parse).collect();
        let subjects = roots.iter().map(|root| DistinguishedName::in_sequence(&root.anchor.subject)).collect();
        TrustStore { roots, subjects }
    }

    pub fn with_system(mut self) -> Self {
        self.roots.extend(rustls_native_certs::load_native_certs().certs.iter().filter_map(TrustedCert::parse));
        self
    }

    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    /// Returns the earliest Unix time at which a chain loses its last trusted issuer, or else the latest CA expiry.
    pub fn expiry(&self, chains: &[CertChain]) -> Option<i64> {
        let expiry = |root: &TrustedCert| root.validity[1];
        let in_use = chains.iter().filter_map(|chain| self.issuers_of(chain).into_iter().map(expiry).max());
        in_use.min().or_else(|| self.roots.iter().map(expiry).max())
    }

    fn issuers_of(&self, chain: &CertChain) -> Vec<&TrustedCert> {
        let is_issuer =
            |root: &&TrustedCert| chain.certificates().any(|cert| cert.has_issuer_name_of(&root.certificate));
        self.roots.iter().filter(is_issuer).collect()
    }

    /// As in Go, a leaf that is itself in the trust store needs no issuer.
    pub fn verify(&self, chain: &CertChain, usage: KeyUsage, now: UnixTime) -> Result<(), Error> {
        if let Some(key) = chain.leaf().unsupported_key() {
            return Err(certificate_error(format!("the certificate {}", diagnostics::unsupported_key(&key))));
        }
        chain.verify_leaf_alone(usage, now).map_err(diagnostics::from_webpki)?;
        if self.roots.iter().any(|root| root.certificate.tbs_der == chain.leaf().tbs_der) {
            return Ok(());
        }
        let issuers = self.issuers_of(chain);
        let anchors = Vec::from_iter(
            issuers.iter().filter(|root| root.issuer_error(now).is_none()).map(|root| root.anchor.clone()),
        );
        chain.verify(&anchors, usage, now).map_err(|error| match diagnose_issuers(chain, &issuers, usage, now) {
            Some(fault) => certificate_error(fault),
            None => diagnostics::from_path_error(error, chain.leaf().has_supported_signature()),
        })
    }
}

/// Looks for the causes that webpki reports only as an unknown issuer or as a wrong signature.
fn diagnose_issuers(chain: &CertChain, issuers: &[&TrustedCert], usage: KeyUsage, now: UnixTime) -> Option<String> {
    let has_signed = |root: &TrustedCert| chain.verify(std::slice::from_ref(&root.anchor), usage, now).is_ok();
    issuers.iter().find_map(|root| root.issuer_error(now).filter(|_| has_signed(root))).or_else(|| {
        let mut all = chain.certificates().chain(issuers.iter().map(|root| &root.certificate));
        let key = all.find_map(Certificate::unsupported_key)?;
        Some(format!("the certificate's CA has {key}, which Roost does not support; {PIN_HINT}"))
    })
}
