//! The certificates that one side trusts, and its verdict on a chain.

use tokio_rustls::rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use tokio_rustls::rustls::{DistinguishedName, Error};
use webpki::KeyUsage;

use super::certificate::{Certificate, ChainRole};
use super::chain::Chain;
use super::wording::{self, PIN, RENEW_AUTHORITY, date, refusal};

#[derive(Debug)]
pub(super) struct TrustStore {
    listed: Vec<Trusted>,
    /// A client chooses its certificate by them.
    pub subjects: Vec<DistinguishedName>,
}

#[derive(Debug)]
struct Trusted {
    certificate: Certificate,
    anchor: TrustAnchor<'static>,
    validity: [i64; 2],
}

impl Trusted {
    fn parse(bytes: &CertificateDer<'_>) -> Option<Self> {
        let certificate = Certificate::parse(bytes)?;
        let anchor = webpki::anchor_from_trusted_cert(&certificate.normalize(ChainRole::Issuer)?.der).ok()?.to_owned();
        Some(Trusted { validity: certificate.validity()?, certificate, anchor })
    }

    /// Returns why it cannot vouch for others. webpki knows only the name and the key of an anchor.
    fn fault(&self, now: UnixTime) -> Option<String> {
        let ([start, end], now) = (self.validity, now.as_secs().cast_signed());
        if !self.certificate.may_be_authority() {
            return Some(format!("the certificate's issuer lacks basicConstraints=CA:TRUE; {PIN}"));
        }
        if now < start {
            return Some(format!("the certificate's CA is not valid before {}; check the clocks", date(start)));
        }
        (now > end).then(|| format!("the certificate's CA expired at {}; {RENEW_AUTHORITY}", date(end)))
    }
}

impl TrustStore {
    /// Like Go, this skips certificates that it cannot read.
    pub fn new(certificates: &[CertificateDer<'_>]) -> Self {
        let listed: Vec<Trusted> = certificates.iter().filter_map(Trusted::parse).collect();
        let subjects = listed.iter().map(|one| DistinguishedName::in_sequence(&one.anchor.subject)).collect();
        TrustStore { listed, subjects }
    }

    pub fn with_system(mut self) -> Self {
        self.listed.extend(rustls_native_certs::load_native_certs().certs.iter().filter_map(Trusted::parse));
        self
    }

    pub fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// Returns the Unix time at which one of these chains loses its last issuer, or else the last end of all.
    pub fn end(&self, chains: &[Chain]) -> Option<i64> {
        let end = |one: &Trusted| one.validity[1];
        let in_use = chains.iter().filter_map(|chain| self.issuers_of(chain).into_iter().map(end).max());
        in_use.min().or_else(|| self.listed.iter().map(end).max())
    }

    fn issuers_of(&self, chain: &Chain) -> Vec<&Trusted> {
        let is_named = |one: &&Trusted| chain.certificates().any(|shown| shown.names_as_issuer(&one.certificate));
        self.listed.iter().filter(is_named).collect()
    }

    /// As in Go, a leaf that is listed itself needs no issuer.
    pub fn verify(&self, chain: &Chain, usage: KeyUsage, now: UnixTime) -> Result<(), Error> {
        if let Some(key) = chain.leaf().unsupported_key() {
            return Err(refusal(format!("the certificate {}", wording::unsupported_key(&key))));
        }
        chain.verify_leaf_alone(usage, now).map_err(wording::of_webpki)?;
        if self.listed.iter().any(|one| one.certificate.signed == chain.leaf().signed) {
            return Ok(());
        }
        let issuers = self.issuers_of(chain);
        let anchors =
            Vec::from_iter(issuers.iter().filter(|one| one.fault(now).is_none()).map(|one| one.anchor.clone()));
        chain.verify(&anchors, usage, now).map_err(|error| match issuers_fault(chain, &issuers, usage, now) {
            Some(fault) => refusal(fault),
            None => wording::of_path(error, chain.leaf().has_supported_signature()),
        })
    }
}

/// Looks for the causes that webpki reports only as an unknown issuer or as a wrong signature.
fn issuers_fault(chain: &Chain, issuers: &[&Trusted], usage: KeyUsage, now: UnixTime) -> Option<String> {
    let has_signed = |one: &Trusted| chain.verify(std::slice::from_ref(&one.anchor), usage, now).is_ok();
    issuers.iter().find_map(|one| one.fault(now).filter(|_| has_signed(one))).or_else(|| {
        let mut all = chain.certificates().chain(issuers.iter().map(|one| &one.certificate));
        let key = all.find_map(Certificate::unsupported_key)?;
        Some(format!("the certificate's CA has {key}, which Roost does not support; {PIN}"))
    })
}
