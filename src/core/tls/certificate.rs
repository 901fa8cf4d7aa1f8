//! The fields of a certificate (RFC 5280, section 4.1), and the form in which webpki reads them.

use std::net::IpAddr;

use chrono::NaiveDateTime;
use tokio_rustls::rustls::pki_types::{CertificateDer, alg_id};

use super::PROVIDER;
use super::der::{self, content, elements, sequence};

/// The first bytes of optional fields, and of the kinds of times and names.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const UTC_TIME: u8 = 0x17;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
const VERSION_3: &[u8] = &[VERSION, 3, 2, 1, 2];
const TRUE: &[u8] = &[1, 1, 0xff];

/// Extensions, by their number below 2.5.29.
const SUBJECT_ALT_NAME: u8 = 17;
const BASIC_CONSTRAINTS: u8 = 19;
/// These restrict nothing unless policyConstraints demands a policy, and webpki refuses that extension.
const POLICIES: [u8; 3] = [32, 33, 54];

const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The place of a certificate in a chain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainRole {
    Leaf,
    Issuer,
}

/// Each field is in DER. Nothing is verified yet.
#[derive(Debug)]
pub(super) struct Certificate {
    /// What the signature covers.
    pub signed: Vec<u8>,
    algorithm_and_signature: Vec<u8>,
    is_version_3: bool,
    /// The serial number, the algorithm, the issuer, the validity, the subject and the public key.
    fields: [Vec<u8>; 6],
    extensions: Vec<Vec<u8>>,
}

/// A certificate in the form that webpki reads. Its signature is still that of the original.
#[derive(Debug)]
pub(super) struct NormalForm {
    pub der: CertificateDer<'static>,
    pub signed: Vec<u8>,
}

impl Certificate {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let [signed, algorithm, signature] = elements(bytes)?.try_into().ok()?;
        let mut rest = elements(signed)?.into_iter().peekable();
        let is_version_3 = rest.next_if(|field| field.starts_with(&[VERSION])).is_some_and(|field| field == VERSION_3);
        let fields = Vec::from_iter(rest.by_ref().take(6).map(Vec::from)).try_into().ok()?;
        let extensions = match rest.find(|field| field.starts_with(&[EXTENSIONS])) {
            Some(field) if is_version_3 => elements(content(field)?)?.into_iter().map(Vec::from).collect(),
            Some(_) => return None,
            None => Vec::new(),
        };
        Some(Certificate {
            signed: signed.to_vec(),
            algorithm_and_signature: [algorithm, signature].concat(),
            is_version_3,
            fields,
            extensions,
        })
    }

    /// Leaves out what Go ignores and webpki refuses: an old version, unique ids, policies, and that a leaf is a CA.
    pub fn normalize(&self, role: ChainRole) -> NormalForm {
        let is_ignored = |id| POLICIES.contains(&id) || (id == BASIC_CONSTRAINTS && role == ChainRole::Leaf);
        let kept = self.extensions.iter().filter(|extension| !standard_id(extension).is_some_and(is_ignored));
        let extensions = der::tagged(3, &sequence(kept));
        let signed = sequence([VERSION_3, &self.fields.concat(), &extensions]);
        NormalForm { der: sequence([&signed, &self.algorithm_and_signature]).into(), signed }
    }

    pub fn names_as_issuer(&self, other: &Certificate) -> bool {
        let ([_, _, issuer, ..], [.., subject, _]) = (&self.fields, &other.fields);
        issuer == subject
    }

    /// Returns the Unix times of its start and its end.
    pub fn validity(&self) -> Option<[i64; 2]> {
        let [.., validity, _, _] = &self.fields;
        let [start, end] = elements(validity)?.try_into().ok()?;
        Some([unix_time(start)?, unix_time(end)?])
    }

    /// Returns the SubjectPublicKeyInfo.
    pub fn public_key(&self) -> &[u8] {
        let [.., key] = &self.fields;
        key
    }

    /// Before version 3 a certificate could not tell, and only roots were CAs.
    pub fn may_be_authority(&self) -> bool {
        if !self.is_version_3 {
            return self.names_as_issuer(self);
        }
        let constraints = self.extension(BASIC_CONSTRAINTS).unwrap_or_default();
        constraints.first() == Some(&TRUE)
    }

    /// Returns the hosts among the subject's alternative names.
    pub fn hosts(&self) -> Vec<String> {
        let host = |name: &[u8]| match *name.first()? {
            DNS_NAME => Some(content(name)?.escape_ascii().to_string()),
            IP_ADDRESS => Some(ip_address(content(name)?)?.to_string()),
            _ => None,
        };
        self.extension(SUBJECT_ALT_NAME).unwrap_or_default().into_iter().filter_map(host).collect()
    }

    pub fn has_supported_signature(&self) -> bool {
        let [_, algorithm, ..] = &self.fields;
        let supported = PROVIDER.signature_verification_algorithms.all;
        content(algorithm).is_some_and(|id| supported.iter().any(|one| *one.signature_alg_id() == *id))
    }

    /// Names the key if ring cannot verify its signatures.
    pub fn unsupported_key(&self) -> Option<String> {
        let [algorithm, key] = elements(self.public_key())?.try_into().ok()?;
        let algorithm = content(algorithm)?;
        if *algorithm == *alg_id::RSA_ENCRYPTION {
            let modulus = content(elements(content(key)?.get(1..)?)?.first()?)?;
            let bytes = modulus.iter().skip_while(|byte| **byte == 0).count();
            return (!RSA_BYTES.contains(&bytes)).then(|| format!("an RSA key of {} bits", bytes * 8));
        }
        if *algorithm == *alg_id::ECDSA_P521 {
            return Some("a P-521 key".to_owned());
        }
        let is_supported =
            [alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ED25519].iter().any(|id| *algorithm == **id);
        (!is_supported).then(|| "a key other than plain RSA, P-256, P-384 or Ed25519".to_owned())
    }

    /// Returns the elements of an extension's value.
    fn extension(&self, id: u8) -> Option<Vec<&[u8]>> {
        let extension = self.extensions.iter().find(|extension| standard_id(extension) == Some(id))?;
        elements(content(elements(extension)?.last()?)?)
    }
}

fn standard_id(extension: &[u8]) -> Option<u8> {
    match content(extension)?[..] {
        [6, 3, 0x55, 0x1d, id, ..] => Some(id),
        _ => None,
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn unix_time(element: &[u8]) -> Option<i64> {
    let time = str::from_utf8(content(element)?).ok()?;
    let century = match *element.first()? {
        UTC_TIME if time < "50" => "20",
        UTC_TIME => "19",
        _ => "",
    };
    let time = NaiveDateTime::parse_from_str(&format!("{century}{time}"), "%Y%m%d%H%M%SZ").ok()?;
    Some(time.and_utc().timestamp())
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
