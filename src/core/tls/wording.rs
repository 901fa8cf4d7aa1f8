//! Why TLS has failed, in plain words and with the command that mends it. The libraries' texts are names of enums, so
//! none of them is passed on. The tests run these commands.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, OtherError};

pub(super) const DAMAGED: &str = "holds a damaged certificate; copy the file again";
pub(super) const PIN: &str = "use another CA, or trust the certificate itself: `openssl x509 -in tls.crt >> ca.crt`";
pub(super) const RENEW_AUTHORITY: &str = "renew it: `openssl x509 -in ca.crt -key ca.key -days 3650 -out new-ca.crt`";
const SIGN_AGAIN: &str = "sign it again: `openssl x509 -x509toreq -in tls.crt -key tls.key -copy_extensions copy | \
    openssl x509 -req -copy_extensions copy -CA ca.crt -CAkey ca.key -sha256 -days 730 -out new-tls.crt`";
const UNKNOWN_EXTENSION: &str = "has a critical extension that Roost does not know";
const UNKNOWN_SIGNATURE: &str = "has a signature that Roost does not support, such as SHA-1 or ECDSA with SHA-512";
const NO_COMMON_VERSION: &str = "the other side offers neither TLS 1.2 nor 1.3 with ECDHE and AES-GCM or ChaCha20";
/// A longer list would push the command out of a line of roostctl.
const NAMES_SHOWN: usize = 3;

/// A fault of a certificate for which rustls has no variant.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CertificateFault(String);

pub(super) fn refusal(why: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(CertificateFault(why)))).into()
}

pub(super) fn reissue(host: Option<&ServerName<'_>>) -> String {
    let kind = if matches!(host, Some(ServerName::IpAddress(_))) { "IP" } else { "DNS" };
    let host = host.map_or("HOST".into(), ServerName::to_str);
    format!(
        "make a new pair: `openssl req -newkey rsa:2048 -nodes -CA ca.crt -CAkey ca.key -days 730 -subj /CN=NAME \
         -addext subjectAltName={kind}:{host} -addext basicConstraints=CA:FALSE -keyout new-tls.key -out new-tls.crt`"
    )
}

pub(super) fn unsupported_key(kind: &str) -> String {
    format!("has {kind}, which Roost does not support; {}", reissue(None))
}

pub(super) fn date(unix: i64) -> String {
    chrono::DateTime::from_timestamp(unix, 0).unwrap_or_default().to_string()
}

/// Keeps the variants by which rustls chooses a telling alert for the other side.
pub(super) fn of_webpki(error: webpki::Error) -> Error {
    use webpki::Error::*;
    let flawed = |flaw: &str, remedy: &str| refusal(format!("the certificate or its chain {flaw}; {remedy}"));
    match error {
        CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after }.into(),
        CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before }.into(),
        InvalidCertValidity => flawed("has expired before its start", SIGN_AGAIN),
        UnknownIssuer | InvalidSignatureForPublicKey | UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            CertificateError::UnknownIssuer.into()
        }
        RequiredEkuNotFoundContext(usage) => {
            let purpose = if usage.required == webpki::KeyUsage::server_auth() { "serverAuth" } else { "clientAuth" };
            flawed(&format!("lacks {purpose} in its extendedKeyUsage"), &reissue(None))
        }
        UnsupportedSignatureAlgorithmContext(_) => flawed(UNKNOWN_SIGNATURE, SIGN_AGAIN),
        UnsupportedCriticalExtension => flawed(UNKNOWN_EXTENSION, &reissue(None)),
        EndEntityUsedAsCa => flawed("is signed by a certificate that lacks basicConstraints=CA:TRUE", PIN),
        PathLenConstraintViolated | MaximumPathDepthExceeded | MaximumPathBuildCallsExceeded => {
            flawed("has too many intermediate CAs", PIN)
        }
        NameConstraintViolation | MalformedNameConstraint | MalformedDnsIdentifier | InvalidNetworkMaskConstraint => {
            flawed("breaks the nameConstraints of its CA, or Roost cannot check them", PIN)
        }
        _ => flawed("is malformed", &reissue(None)),
    }
}

/// Words the error for a leaf that is sound by itself. A new leaf would not mend the fault of an intermediate CA.
pub(super) fn of_path(error: webpki::Error, leaf_has_supported_signature: bool) -> Error {
    use webpki::Error::*;
    let flaw = match error {
        CertExpired { not_after, .. } => format!("expired at {}", date(not_after.as_secs().cast_signed())),
        RequiredEkuNotFoundContext(_) => "lacks this role in its extendedKeyUsage".to_owned(),
        UnsupportedCriticalExtension => UNKNOWN_EXTENSION.to_owned(),
        UnsupportedSignatureAlgorithmContext(_) if leaf_has_supported_signature => UNKNOWN_SIGNATURE.to_owned(),
        other => return of_webpki(other),
    };
    refusal(format!("a CA in the certificate's chain {flaw}; {PIN}"))
}

/// Finds the error of rustls among the causes.
pub(super) fn cause<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e Error> {
    // The source of an io::Error skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(wrapper) => cause(wrapper.get_ref()?),
        None => error.downcast_ref().or_else(|| cause(error.source()?)),
    }
}

/// `setting` names the trusted authorities.
pub(super) fn of_certificate(fault: &CertificateError, setting: &str) -> String {
    let at = |time: &UnixTime| date(time.as_secs().cast_signed());
    match fault {
        CertificateError::Other(OtherError(own)) if own.is::<CertificateFault>() => own.to_string(),
        CertificateError::UnknownIssuer => format!(
            "the certificate is not signed by a trusted CA; add its issuer, or itself if it is self-signed, to the \
             file of {setting}: `cat issuer.crt >> ca.crt`"
        ),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the certificate expired at {}; {SIGN_AGAIN}", at(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("the certificate is not valid before {}; check the clocks, or {SIGN_AGAIN}", at(not_before))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let others = match presented.len() {
                0 => "because it has no host as subjectAltName;".to_owned(),
                1..=NAMES_SHOWN => format!("only for {}; use such a name, or", presented.join(", ")),
                _ => format!("but for {} and others; use such a name, or", presented[..NAMES_SHOWN].join(", ")),
            };
            format!("the certificate is not valid for {}, {others} {}", expected.to_str(), reissue(Some(expected)))
        }
        _ => "the other side has not proved that it holds the key of its certificate".to_owned(),
    }
}

pub(super) fn of_protocol(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => of_alert(*alert),
        Error::NoCertificatesPresented => format!(
            "the other side shows no certificate. It has none, or one of another CA, or one with a P-521 key; {}",
            reissue(None)
        ),
        Error::PeerIncompatible(_) => format!("{NO_COMMON_VERSION}, or cannot use the key of this side"),
        Error::NoApplicationProtocol => of_alert(AlertDescription::NoApplicationProtocol),
        Error::InvalidMessage(_) => "the other side does not speak TLS".to_owned(),
        Error::DecryptError => "a message cannot be decrypted; the other side may have refused the certificate".into(),
        _ => "the other side breaks the rules of TLS".to_owned(),
    }
}

fn of_alert(alert: AlertDescription) -> String {
    use AlertDescription::*;
    match alert {
        CertificateRequired => "the other side demands a client's certificate and its key".to_owned(),
        UnknownCA => "the other side does not trust this side's CA; add it there: `cat issuer.crt >> ca.crt`".into(),
        CertificateExpired => format!("the other side finds this side's certificate out of date; {SIGN_AGAIN}"),
        BadCertificate | UnsupportedCertificate | CertificateRevoked | CertificateUnknown | DecryptError => {
            "the other side refuses this side's certificate, or misses one; its log says why".to_owned()
        }
        HandshakeFailure => format!(
            "the other side finds no common cipher, or demands a client's certificate, or has a key that Roost does \
             not support, such as P-521. For such a key, {}",
            reissue(None)
        ),
        ProtocolVersion | InsufficientSecurity => NO_COMMON_VERSION.to_owned(),
        NoApplicationProtocol => "the two sides have no version of HTTP in common; check the port".to_owned(),
        UnrecognisedName => "the other side has no certificate for the name by which it is called".to_owned(),
        other => format!("the other side has ended TLS with alert {}; its log says why", u8::from(other)),
    }
}
