//! Turns TLS errors into readable messages that include the command to fix the problem. The messages of rustls and
//! webpki are only enum names, so they are never passed on. The tests run the suggested commands.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, OtherError};

pub(super) const DAMAGED_CERT: &str = "holds a damaged certificate; copy the file again";
pub(super) const PIN_HINT: &str =
    "use another CA, or trust the certificate itself: `openssl x509 -in tls.crt >> ca.crt`";
pub(super) const RENEW_CA_HINT: &str = "renew it: `openssl x509 -in ca.crt -key ca.key -days 3650 -out new-ca.crt`";
const RE_SIGN_HINT: &str = "sign it again: `openssl x509 -x509toreq -in tls.crt -key tls.key -copy_extensions copy | \
    openssl x509 -req -copy_extensions copy -CA ca.crt -CAkey ca.key -sha256 -days 730 -out new-tls.crt`";
const UNKNOWN_EXTENSION: &str = "has a critical extension that Roost does not know";
const UNKNOWN_SIGNATURE: &str = "has a signature that Roost does not support, such as SHA-1 or ECDSA with SHA-512";
const NO_COMMON_VERSION: &str = "the other side offers neither TLS 1.2 nor 1.3 with ECDHE and AES-GCM or ChaCha20";
/// With a longer list, roostctl would truncate the suggested command.
const LISTED_NAMES_MAX: usize = 3;

/// A certificate error for which rustls has no variant.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CertificateFault(String);

pub(super) fn certificate_error(reason: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(CertificateFault(reason)))).into()
}

pub(super) fn reissue_hint(host: Option<&ServerName<'_>>) -> String {
    let kind = if matches!(host, Some(ServerName::IpAddress(_))) { "IP" } else { "DNS" };
    let host = host.map_or("HOST".into(), ServerName::to_str);
    format!(
        "make a new pair: `openssl req -newkey rsa:2048 -nodes -CA ca.crt -CAkey ca.key -days 730 -subj /CN=NAME \
         -addext subjectAltName={kind}:{host} -addext basicConstraints=CA:FALSE -keyout new-tls.key -out new-tls.crt`"
    )
}

pub(super) fn unsupported_key(kind: &str) -> String {
    format!("has {kind}, which Roost does not support; {}", reissue_hint(None))
}

pub(super) fn format_date(unix: i64) -> String {
    chrono::DateTime::from_timestamp(unix, 0).unwrap_or_default().to_string()
}

/// Converts a webpki error, preserving the variants from which rustls picks a specific alert for the peer.
pub(super) fn from_webpki(error: webpki::Error) -> Error {
    use webpki::Error::*;
    let invalid =
        |flaw: &str, remedy: &str| certificate_error(format!("the certificate or its chain {flaw}; {remedy}"));
    match error {
        CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after }.into(),
        CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before }.into(),
        InvalidCertValidity => invalid("has expired: its notAfter is before its notBefore", RE_SIGN_HINT),
        UnknownIssuer | InvalidSignatureForPublicKey | UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            CertificateError::UnknownIssuer.into()
        }
        RequiredEkuNotFoundContext(usage) => {
            let purpose = if usage.required == webpki::KeyUsage::server_auth() { "serverAuth" } else { "clientAuth" };
            invalid(&format!("lacks {purpose} in its extendedKeyUsage"), &reissue_hint(None))
        }
        UnsupportedSignatureAlgorithmContext(_) => invalid(UNKNOWN_SIGNATURE, RE_SIGN_HINT),
        UnsupportedCriticalExtension => invalid(UNKNOWN_EXTENSION, &reissue_hint(None)),
        EndEntityUsedAsCa => invalid("is signed by a certificate that lacks basicConstraints=CA:TRUE", PIN_HINT),
        PathLenConstraintViolated | MaximumPathDepthExceeded | MaximumPathBuildCallsExceeded => {
            invalid("has too many intermediate CAs", PIN_HINT)
        }
        NameConstraintViolation | MalformedNameConstraint | MalformedDnsIdentifier | InvalidNetworkMaskConstraint => {
            invalid("breaks the nameConstraints of its CA, or Roost cannot check them", PIN_HINT)
        }
        _ => invalid("is malformed", &reissue_hint(None)),
    }
}

/// Converts a path error for a leaf that is itself valid. Reissuing the leaf would not fix an intermediate CA.
pub(super) fn from_path_error(error: webpki::Error, leaf_has_supported_signature: bool) -> Error {
    use webpki::Error::*;
    let flaw = match error {
        CertExpired { not_after, .. } => format!("expired at {}", format_date(not_after.as_secs().cast_signed())),
        RequiredEkuNotFoundContext(_) => {
            "lacks the required serverAuth or clientAuth in its extendedKeyUsage".to_owned()
        }
        UnsupportedCriticalExtension => UNKNOWN_EXTENSION.to_owned(),
        UnsupportedSignatureAlgorithmContext(_) if leaf_has_supported_signature => UNKNOWN_SIGNATURE.to_owned(),
        other => return from_webpki(other),
    };
    certificate_error(format!("a CA in the certificate's chain {flaw}; {PIN_HINT}"))
}

/// Finds the rustls error in an error's source chain.
pub(super) fn find_tls_error<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e Error> {
    // The source of an io::Error skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(wrapper) => find_tls_error(wrapper.get_ref()?),
        None => error.downcast_ref().or_else(|| find_tls_error(error.source()?)),
    }
}

/// `setting` is the name of the setting that configures the trusted CAs.
pub(super) fn explain_certificate(fault: &CertificateError, setting: &str) -> String {
    let date = |time: &UnixTime| format_date(time.as_secs().cast_signed());
    match fault {
        CertificateError::Other(OtherError(inner)) if inner.is::<CertificateFault>() => inner.to_string(),
        CertificateError::UnknownIssuer => format!(
            "the certificate is not signed by a trusted CA; add its issuer, or itself if it is self-signed, to the \
             file of {setting}: `cat issuer.crt >> ca.crt`"
        ),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the certificate expired at {}; {RE_SIGN_HINT}", date(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("the certificate is not valid before {}; check the clocks, or {RE_SIGN_HINT}", date(not_before))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let others = match presented.len() {
                0 => "because it has no host as subjectAltName;".to_owned(),
                1..=LISTED_NAMES_MAX => format!("only for {}; use such a name, or", presented.join(", ")),
                _ => format!("but for {} and others; use such a name, or", presented[..LISTED_NAMES_MAX].join(", ")),
            };
            format!("the certificate is not valid for {}, {others} {}", expected.to_str(), reissue_hint(Some(expected)))
        }
        _ => "the other side has not proved that it holds the key of its certificate".to_owned(),
    }
}

pub(super) fn explain_protocol(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => explain_alert(*alert),
        Error::NoCertificatesPresented => format!(
            "the other side shows no certificate. It has none, or one of another CA, or one with a P-521 key; {}",
            reissue_hint(None)
        ),
        Error::PeerIncompatible(_) => format!("{NO_COMMON_VERSION}, or cannot use the key of this side"),
        Error::NoApplicationProtocol => explain_alert(AlertDescription::NoApplicationProtocol),
        Error::InvalidMessage(_) => "the other side does not speak TLS".to_owned(),
        Error::DecryptError => "a message cannot be decrypted; the other side may have refused the certificate".into(),
        _ => "the other side violates the TLS protocol".to_owned(),
    }
}

fn explain_alert(alert: AlertDescription) -> String {
    use AlertDescription::*;
    match alert {
        CertificateRequired => "the other side demands a client's certificate and its key".to_owned(),
        UnknownCA => "the other side does not trust this side's CA; add it there: `cat issuer.crt >> ca.crt`".into(),
        CertificateExpired => format!("the other side finds this side's certificate out of date; {RE_SIGN_HINT}"),
        BadCertificate | UnsupportedCertificate | CertificateRevoked | CertificateUnknown | DecryptError => {
            "the other side refuses this side's certificate, or received none; its log says why".to_owned()
        }
        HandshakeFailure => format!(
            "the other side finds no common cipher, or demands a client's certificate, or has a key that Roost does \
             not support, such as P-521. For such a key, {}",
            reissue_hint(None)
        ),
        ProtocolVersion | InsufficientSecurity => NO_COMMON_VERSION.to_owned(),
        NoApplicationProtocol => "the two sides have no version of HTTP in common; check the port".to_owned(),
        UnrecognisedName => "the other side has no certificate for the requested server name".to_owned(),
        other => format!("the other side has ended TLS with alert {}; its log says why", u8::from(other)),
    }
}
