//! The fields of a certificate (RFC 5280, section 4.1), and the form in which webpki reads them.
//!
//! Libraries read and write every byte. x509-cert's own type of a certificate refuses some that Go accepts, such as
//! those with long serial numbers, and cannot be changed. So each field is decoded only when it is needed.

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

/// These restrict nothing unless policyConstraints demands a policy, and webpki refuses that extension.
const POLICIES: [ObjectIdentifier; 3] = [ID_CE_CERTIFICATE_POLICIES, ID_CE_POLICY_MAPPINGS, ID_CE_INHIBIT_ANY_POLICY];

const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The place of a certificate in a chain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainRole {
    Leaf,
    Issuer,
}

#[derive(Clone, Debug, Sequence)]
struct Envelope {
    fields: Any,
    algorithm: Any,
    signature: Any,
}

#[derive(Clone, Debug, Sequence)]
struct Fields {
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

/// Nothing is verified yet.
#[derive(Debug)]
pub(super) struct Certificate {
    /// What the signature covers.
    pub signed: Vec<u8>,
    envelope: Envelope,
    fields: Fields,
    public_key: Vec<u8>,
}

/// A certificate in the form that webpki reads. Its signature is still that of the original.
#[derive(Debug)]
pub(super) struct NormalForm {
    pub der: CertificateDer<'static>,
    pub signed: Vec<u8>,
}

impl Certificate {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let envelope = Envelope::from_der(bytes).ok()?;
        let fields: Fields = envelope.fields.decode_as().ok()?;
        if fields.extensions.is_some() && fields.version != Some(Version::V3) {
            return None;
        }
        let (signed, public_key) = (envelope.fields.to_der().ok()?, fields.key.to_der().ok()?);
        Some(Certificate { signed, envelope, fields, public_key })
    }

    /// Leaves out what Go ignores and webpki refuses: an old version, unique ids, policies, and that a leaf is a CA.
    pub fn normalize(&self, role: ChainRole) -> Option<NormalForm> {
        let is_ignored = |Extension { extn_id: id, .. }| {
            POLICIES.contains(&id) || (id == ID_CE_BASIC_CONSTRAINTS && role == ChainRole::Leaf)
        };
        let all = self.fields.extensions.iter().flatten();
        let kept = all.filter(|extension| !extension.decode_as::<Extension>().is_ok_and(is_ignored));
        let (version, extensions) = (Some(Version::V3), Some(kept.cloned().collect()));
        let fields = Fields { version, issuer_id: None, subject_id: None, extensions, ..self.fields.clone() };
        let envelope = Envelope { fields: Any::encode_from(&fields).ok()?, ..self.envelope.clone() };
        Some(NormalForm { der: envelope.to_der().ok()?.into(), signed: envelope.fields.to_der().ok()? })
    }

    pub fn names_as_issuer(&self, other: &Certificate) -> bool {
        self.fields.issuer == other.fields.subject
    }

    /// Returns the Unix times of its start and its end. Go writes the year 1 for an unset start, which counts as 1970.
    pub fn validity(&self) -> Option<[i64; 2]> {
        let unix = |time: &Any| Some(Time::from_der(&time.to_der().ok()?).ok()?.to_unix_duration().as_secs());
        let [start, end] = &self.fields.validity[..] else { return None };
        Some([unix(start).unwrap_or(0), unix(end)?].map(u64::cast_signed))
    }

    /// Returns the SubjectPublicKeyInfo.
    pub fn public_key(&self) -> &[u8] {
        &self.public_key
    }

    /// Before version 3 a certificate could not tell, and only roots were CAs.
    pub fn may_be_authority(&self) -> bool {
        if self.fields.version != Some(Version::V3) {
            return self.names_as_issuer(self);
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
        supported.iter().any(|one| *one.signature_alg_id() == *self.fields.algorithm.value())
    }

    /// Names the key if ring cannot verify its signatures.
    pub fn unsupported_key(&self) -> Option<String> {
        let algorithm = self.fields.key.algorithm.value();
        if *algorithm == *alg_id::RSA_ENCRYPTION {
            let numbers = Vec::<AnyRef<'_>>::from_der(self.fields.key.bits.raw_bytes()).ok()?;
            let bytes = UintRef::new(numbers.first()?.value()).ok()?.as_bytes().len();
            return (!RSA_BYTES.contains(&bytes)).then(|| format!("an RSA key of {} bits", bytes * 8));
        }
        if *algorithm == *alg_id::ECDSA_P521 {
            return Some("a P-521 key".to_owned());
        }
        let is_supported =
            [alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ED25519].iter().any(|id| *algorithm == **id);
        (!is_supported).then(|| "a key other than plain RSA, P-256, P-384 or Ed25519".to_owned())
    }

    /// Returns the elements of an extension's value, or none.
    fn extension(&self, id: ObjectIdentifier) -> Vec<Any> {
        let mut readable = self.fields.extensions.iter().flatten().filter_map(|one| one.decode_as::<Extension>().ok());
        let found = readable.find(|extension| extension.extn_id == id);
        found.and_then(|extension| Vec::from_der(extension.extn_value.as_bytes()).ok()).unwrap_or_default()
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
    fn both_forms_of_time_are_read_and_a_cut_certificate_is_not() {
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
