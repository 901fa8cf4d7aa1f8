//! Lets webpki verify the chains that Go accepts.
//!
//! webpki follows the rules of the public web, which the certificates of private clusters often break. So it gets each
//! certificate in a normal form, and checks the path, the dates, the purposes and the constraints on that. Signatures
//! are checked on the original bytes, from which the normal form is derived.

use std::cell::Cell;

use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm, TrustAnchor,
    UnixTime,
};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext};

use super::certificate::{Certificate, ChainRole, NormalForm};
use super::{PROVIDER, wording};

const ANY_EXTENDED_KEY_USAGE: &[usize] = &[2, 5, 29, 37, 0];
const INTERMEDIATES_MAX: usize = 8;
/// Certificates that the search for a path may visit. webpki tries all orders of intermediates that have one name, and
/// would visit 200,000. A chain with cross-signed CAs needs about ten.
const VISITS_MAX: usize = 32;

/// What the other side has shown.
#[derive(Debug)]
pub(super) struct Chain {
    leaf: (Certificate, NormalForm),
    intermediates: Vec<(Certificate, NormalForm)>,
}

impl Chain {
    pub fn parse(leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<Self, Error> {
        let read = |bytes: &[u8], role| {
            let certificate = Certificate::parse(bytes)?;
            let normal = certificate.normalize(role)?;
            Some((certificate, normal))
        };
        Ok(Chain {
            leaf: read(leaf, ChainRole::Leaf).ok_or_else(|| wording::of_webpki(webpki::Error::BadDer))?,
            intermediates: intermediates
                .iter()
                .take(INTERMEDIATES_MAX)
                .filter_map(|one| read(one, ChainRole::Issuer))
                .collect(),
        })
    }

    pub fn leaf(&self) -> &Certificate {
        &self.leaf.0
    }

    pub fn normal_leaf(&self) -> &CertificateDer<'static> {
        &self.leaf.1.der
    }

    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.members().map(|(certificate, _)| certificate)
    }

    fn members(&self) -> impl Iterator<Item = &(Certificate, NormalForm)> {
        std::iter::once(&self.leaf).chain(&self.intermediates)
    }

    pub fn verify(&self, anchors: &[TrustAnchor<'_>], usage: KeyUsage, now: UnixTime) -> Result<(), webpki::Error> {
        let all = PROVIDER.signature_verification_algorithms.all;
        let adapted = Vec::from_iter(all.iter().map(|&algorithm| OnOriginal { algorithm, chain: self }));
        let algorithms = Vec::from_iter(adapted.iter().map(|one| one as &dyn SignatureVerificationAlgorithm));
        let intermediates = Vec::from_iter(self.intermediates.iter().map(|(_, normal)| normal.der.clone()));
        let leaf = EndEntityCert::try_from(self.normal_leaf())?;
        leaf.verify_for_usage(&algorithms, anchors, &intermediates, now, UsageCheck::new(usage), None, None).map(drop)
    }

    /// Checks the leaf's dates and purposes. webpki does that before it looks for an issuer.
    pub fn verify_leaf_alone(&self, usage: KeyUsage, now: UnixTime) -> Result<(), webpki::Error> {
        let leaf = EndEntityCert::try_from(self.normal_leaf())?;
        match leaf.verify_for_usage(&[], &[], &[], now, UsageCheck::new(usage), None, None) {
            Ok(_) | Err(webpki::Error::UnknownIssuer) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub fn has_name(&self, name: &ServerName<'_>) -> bool {
        let leaf = EndEntityCert::try_from(self.normal_leaf());
        leaf.is_ok_and(|leaf| leaf.verify_is_valid_for_subject_name(name).is_ok()) || self.has_short_wildcard(name)
    }

    /// webpki skips a wildcard with one label after it, such as `*.etcd` for the pods of a service.
    fn has_short_wildcard(&self, name: &ServerName<'_>) -> bool {
        let ServerName::DnsName(name) = name else { return false };
        let [_, parent] = Vec::from_iter(name.as_ref().split_terminator('.'))[..] else { return false };
        let wildcard = format!("*.{parent}");
        self.leaf().hosts().iter().any(|host| host.eq_ignore_ascii_case(&wildcard))
    }
}

/// Verifies the signature of a normal form on its original.
#[derive(Debug)]
struct OnOriginal<'c> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    chain: &'c Chain,
}

impl SignatureVerificationAlgorithm for OnOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let (original, _) =
            self.chain.members().find(|(_, normal)| normal.signed == message).ok_or(InvalidSignature)?;
        self.algorithm.verify_signature(key, &original.signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// Also accepts a certificate that is for any purpose. webpki calls it at each visit, so it ends a long search too.
struct UsageCheck {
    usage: KeyUsage,
    visits: Cell<usize>,
}

impl UsageCheck {
    fn new(usage: KeyUsage) -> Self {
        UsageCheck { usage, visits: Cell::new(0) }
    }
}

impl ExtendedKeyUsageValidator for UsageCheck {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        if self.visits.replace(self.visits.get() + 1) >= VISITS_MAX {
            return Err(webpki::Error::MaximumPathBuildCallsExceeded);
        }
        match self.usage.validate(purposes) {
            Err(webpki::Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext { present, .. }))
                if present.iter().any(|purpose| purpose == ANY_EXTENDED_KEY_USAGE) =>
            {
                Ok(())
            }
            verdict => verdict,
        }
    }
}
