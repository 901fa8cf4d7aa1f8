//! Parses X.509 certificates (RFC 5280, section 4.1), and normalizes them into a form that webpki accepts.
//!
//! All DER encoding and decoding is left to libraries. x509-cert's own certificate type is immutable and rejects some
//! certificates that Go accepts, such as those with long serial numbers, so each field is decoded only when needed.

use std::net::IpAddr;

use der::asn1::{Any, AnyRef, BitString, UintRef};
use der::oid::ObjectIdentifier;
use der::oid::db::rfc5280::{
    ID_CE_BASIC_CONSTRAINTS, ID_CE_CERTIFICATE_POLICIES, ID_CE_INHIBIT_ANY_POLICY, ID_CE_POLICY_MAPPINGS,
    ID_CE_SUBJECT_ALT_NAME,
};
use der::{Decode, Encode, Sequence};
use tokio_rustls::rustls::pki_types::{CertificateDer, alg_id};
use x509_cert::Version;
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::time::Time;

use super::PROVIDER;

/// These extensions restrict nothing unless policyConstraints requires a policy, and webpki rejects that extension.
const POLICY_EXTENSIONS: [ObjectIdentifier; 3] =
    [ID_CE_CERTIFICATE_POLICIES, ID_CE_POLICY_MAPPINGS, ID_CE_INHIBIT_ANY_POLICY];

const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainRole {
    Leaf,
    Issuer,
}

#[derive(Clone, Debug, Sequence)]
struct SignedCertificate {
    fields: Any,
    algorithm: Any,
    signature: Any,
}

#[derive(Clone, Debug, Sequence)]
struct TbsCertificate {
    #[asn1(context_specific = "0", optional = "true")]
    version: Option<Version>,
    serial_number: Any,
    algorithm: Any,
    issuer: Any,
    validity: Vec<Any>,
    subject: Any,
    key: PublicKey,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    issuer_id: Option<BitString>,
    #[asn1(context_specific = "2", tag_mode = "IMPLICIT", optional = "true")]
    subject_id: Option<BitString>,
    #[asn1(context_specific = "3", optional = "true")]
    extensions: Option<Vec<Any>>,
}

#[derive(Clone, Debug, Sequence)]
struct PublicKey {
    algorithm: Any,
    bits: BitString,
}

/// A parsed but unverified certificate.
#[derive(Debug)]
pub(super) struct Certificate {
    /// The bytes that the signature covers (the TBSCertificate).
    pub tbs_der: Vec<u8>,
    envelope: SignedCertificate,
    fields: TbsCertificate,
    public_key: Vec<u8>,
}

/// A certificate rewritten so that webpki accepts it. It still carries the original's signature.
#[derive(Debug)]
pub(super) struct NormalizedCert {
    pub der: CertificateDer<'static>,
    pub tbs_der: Vec<u8>,
}

impl Certificate {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let envelope = SignedCertificate::from_der(bytes).ok()?;
        let fields: TbsCertificate = envelope.fields.decode_as().ok()?;
        if fields.extensions.is_some() && fields.version != Some(Version::V3) {
            return None;
        }
        let tbs_der = envelope.fields.to_der().ok()?;
        let public_key = fields.key.to_der().ok()?;
        Some(Certificate { tbs_der, envelope, fields, public_key })
    }

    /// Removes what Go ignores but webpki rejects: a version below 3, unique ids, policies, and a leaf's CA flag.
    pub fn normalize(&self, role: ChainRole) -> Option<NormalizedCert> {
        let is_ignored = |Extension { extn_id: id, .. }| {
            POLICY_EXTENSIONS.contains(&id) || (id == ID_CE_BASIC_CONSTRAINTS && role == ChainRole::Leaf)
        };
        let all = self.fields.extensions.iter().flatten();
        let retained = all.filter(|extension| !extension.decode_as::<Extension>().is_ok_and(is_ignored));
        let version = Some(Version::V3);
        let extensions = Some(retained.cloned().collect());
        let fields = TbsCertificate { version, issuer_id: None, subject_id: None, extensions, ..self.fields.clone() };
        let envelope = SignedCertificate { fields: Any::encode_from(&fields).ok()?, ..self.envelope.clone() };
        Some(NormalizedCert { der: envelope.to_der().ok()?.into(), tbs_der: envelope.fields.to_der().ok()? })
    }

    pub fn has_issuer_name_of(&self, other: &Certificate) -> bool {
        self.fields.issuer == other.fields.subject
    }

    /// Returns notBefore and notAfter as Unix times. Go writes the year 1 for an unset start, which is treated as 1970.
    pub fn validity(&self) -> Option<[i64; 2]> {
        let unix = |time: &Any| Some(Time::from_der(&time.to_der().ok()?).ok()?.to_unix_duration().as_secs());
        let [start, end] = &self.fields.validity[..] else { return None };
        Some([unix(start).unwrap_or(0), unix(end)?].map(u64::cast_signed))
    }

    /// Returns the SubjectPublicKeyInfo.
    pub fn public_key(&self) -> &[u8] {
        &self.public_key
    }

    /// Certificates before version 3 have no basicConstraints, so only self-issued roots count as CAs.
    pub fn can_be_ca(&self) -> bool {
        if self.fields.version != Some(Version::V3) {
            return self.has_issuer_name_of(self);
        }
        self.extension(ID_CE_BASIC_CONSTRAINTS).first().is_some_and(|is_ca| is_ca.decode_as::<bool>() == Ok(true))
    }

    /// Returns the hosts among the subject's alternative names.
    pub fn hosts(&self) -> Vec<String> {
        let host = |name: &Any| match GeneralName::from_der(&name.to_der().ok()?).ok()? {
            GeneralName::DnsName(name) => Some(name.as_bytes().escape_ascii().to_string()),
            GeneralName::IpAddress(address) => Some(ip_address(address.as_bytes())?.to_string()),
            _ => None,
        };
        self.extension(ID_CE_SUBJECT_ALT_NAME).iter().filter_map(host).collect()
    }

    pub fn has_supported_signature(&self) -> bool {
        let supported = PROVIDER.signature_verification_algorithms.all;
        supported.iter().any(|item| *item.signature_alg_id() == *self.fields.algorithm.value())
    }

    /// Describes the key type if `ring` cannot verify signatures made with it.
    pub fn unsupported_key(&self) -> Option<String> {
        let algorithm = self.fields.key.algorithm.value();
        if *algorithm == *alg_id::RSA_ENCRYPTION {
            let numbers = Vec::<AnyRef<'_>>::from_der(self.fields.key.bits.raw_bytes()).ok()?;
            let bytes = UintRef::new(numbers.first()?.value()).ok()?.as_bytes().len();
            return (!RSA_MODULUS_BYTES.contains(&bytes)).then(|| format!("an RSA key of {} bits", bytes * 8));
        }
        if *algorithm == *alg_id::ECDSA_P521 {
            return Some("a P-521 key".to_owned());
        }
        let is_supported =
            [alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ED25519].iter().any(|id| *algorithm == **id);
        (!is_supported).then(|| "a key other than plain RSA, P-256, P-384 or Ed25519".to_owned())
    }

    /// Returns the elements of an extension's value, or an empty list if it is absent or malformed.
    fn extension(&self, id: ObjectIdentifier) -> Vec<Any> {
        let mut extensions =
            self.fields.extensions.iter().flatten().filter_map(|item| item.decode_as::<Extension>().ok());
        let matching = extensions.find(|extension| extension.extn_id == id);
        matching.and_then(|extension| Vec::from_der(extension.extn_value.as_bytes()).ok()).unwrap_or_default()
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_time_formats_and_rejects_truncation() {
        for (year, unix) in [(1999, 915_148_800), (2049, 2_493_072_000), (2050, 2_524_608_000)] {
            let mut params = rcgen::CertificateParams::new(["roost".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            let der = certificate.der();
            assert_eq!(Certificate::parse(der).unwrap().validity().unwrap()[1], unix);
            assert!((0..der.len()).all(|length| Certificate::parse(&der[..length]).is_none()));
        }
    }
}
