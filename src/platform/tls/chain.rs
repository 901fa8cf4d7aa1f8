//! Lets webpki verify the certificate chains that Go's TLS library, and therefore Milvus and etcd, accept.
//!
//! webpki enforces the rules of the public web PKI, which private clusters' certificates often break. It is therefore
//! given normalized certificates, on which it checks the path, validity, key usage and constraints. Signatures are
//! checked against the original bytes.

use std::cell::Cell;

use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm, TrustAnchor,
    UnixTime,
};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext};

use super::certificate::{Certificate, ChainRole, NormalizedCert};
use super::{PROVIDER, diagnostics};

const ANY_EXTENDED_KEY_USAGE: &[usize] = &[2, 5, 29, 37, 0];
const INTERMEDIATES_MAX: usize = 8;
/// Maximum number of certificates that path building may visit. webpki tries every order of intermediates with the same
/// name, up to 200,000 visits. A chain with cross-signed CAs needs about ten.
const VISITS_MAX: usize = 32;

/// The certificate chain that a peer presented.
#[derive(Debug)]
pub(super) struct CertChain {
    leaf: (Certificate, NormalizedCert),
    intermediates: Vec<(Certificate, NormalizedCert)>,
}

impl CertChain {
    pub fn parse(leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<Self, Error> {
        let parse = |bytes: &[u8], role| {
            let certificate = Certificate::parse(bytes)?;
            let normalized = certificate.normalize(role)?;
            Some((certificate, normalized))
        };
        Ok(CertChain {
            leaf: parse(leaf, ChainRole::Leaf).ok_or_else(|| diagnostics::from_webpki(webpki::Error::BadDer))?,
            intermediates: intermediates
                .iter()
                .take(INTERMEDIATES_MAX)
                .filter_map(|item| parse(item, ChainRole::Issuer))
                .collect(),
        })
    }

    pub fn leaf(&self) -> &Certificate {
        &self.leaf.0
    }

    pub fn normalized_leaf(&self) -> &CertificateDer<'static> {
        &self.leaf.1.der
    }

    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.members().map(|(certificate, _)| certificate)
    }

    fn members(&self) -> impl Iterator<Item = &(Certificate, NormalizedCert)> {
        std::iter::once(&self.leaf).chain(&self.intermediates)
    }

    pub fn verify(&self, anchors: &[TrustAnchor<'_>], usage: KeyUsage, now: UnixTime) -> Result<(), webpki::Error> {
        let all = PROVIDER.signature_verification_algorithms.all;
        let adapted = Vec::from_iter(all.iter().map(|&algorithm| OriginalBytesVerifier { algorithm, chain: self }));
        let algorithms = Vec::from_iter(adapted.iter().map(|item| item as &dyn SignatureVerificationAlgorithm));
        let intermediates = Vec::from_iter(self.intermediates.iter().map(|(_, normalized)| normalized.der.clone()));
        let leaf = EndEntityCert::try_from(self.normalized_leaf())?;
        leaf.verify_for_usage(&algorithms, anchors, &intermediates, now, UsageCheck::new(usage), None, None).map(drop)
    }

    /// Checks the leaf's validity period and key usage. webpki does that before it looks for an issuer.
    pub fn verify_leaf_alone(&self, usage: KeyUsage, now: UnixTime) -> Result<(), webpki::Error> {
        let leaf = EndEntityCert::try_from(self.normalized_leaf())?;
        match leaf.verify_for_usage(&[], &[], &[], now, UsageCheck::new(usage), None, None) {
            Ok(_) | Err(webpki::Error::UnknownIssuer) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub fn has_name(&self, name: &ServerName<'_>) -> bool {
        let leaf = EndEntityCert::try_from(self.normalized_leaf());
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

/// Verifies a normalized certificate's signature against the bytes of the original certificate.
#[derive(Debug)]
struct OriginalBytesVerifier<'c> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    chain: &'c CertChain,
}

impl SignatureVerificationAlgorithm for OriginalBytesVerifier<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let (original, _) =
            self.chain.members().find(|(_, normalized)| normalized.tbs_der == message).ok_or(InvalidSignature)?;
        self.algorithm.verify_signature(key, &original.tbs_der, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// A key usage check that also accepts anyExtendedKeyUsage. webpki calls it on each visit, so it enforces `VISITS_MAX`.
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
            result => result,
        }
    }
}
