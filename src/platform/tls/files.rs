//! Loads certificates, keys and CAs from PEM files, which may be replaced at any time.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use roost_config::PemFile;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

const NOT_PEM: &str = "is not valid PEM; it may be incomplete, or have lost its line ends";
const MISPLACED_BEGIN: &str =
    "has a -----BEGIN that does not start its line; remove the spaces or byte order mark before it, or add a line end";
const NO_CERTIFICATE: &str =
    "holds no certificate in PEM format; convert DER or PKCS#12 with `openssl x509 -in OLD -out NEW`";
const NO_KEY: &str = "holds no private key in PEM format; convert DER or PKCS#12 with `openssl pkey -in OLD -out NEW`";
const ENCRYPTED: &str = "is encrypted; write it without a passphrase: `openssl pkey -in OLD -out NEW`";

/// An error in the TLS configuration or its files.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    #[error("{} ({}): {why}", file.path.display(), file.setting)]
    File { file: PemFile, why: String },
    #[error("{0} must be set")]
    Unset(&'static str),
    #[error("`{0}` is neither a host name nor an IP address")]
    Name(String),
    #[error("cannot derive a certificate from cluster.secret: {0}")]
    Derivation(String),
}

type Parse<T, const N: usize> = fn(&[Pem; N]) -> Result<T, TlsError>;

/// The last valid value parsed from some files. Changes are detected by content, because a copy may preserve the mtime.
pub(super) struct Reloadable<T, const N: usize> {
    /// `None` for a value that does not come from files.
    source: Option<Source<T, N>>,
    value: ArcSwap<T>,
}

struct Source<T, const N: usize> {
    label: &'static str,
    parse: Parse<T, N>,
    last_read: Mutex<[Pem; N]>,
}

impl<T, const N: usize> Reloadable<T, N> {
    pub(super) fn load(label: &'static str, files: [PemFile; N], parse: Parse<T, N>) -> Result<Arc<Self>, TlsError> {
        let contents = files.each_ref().map(Pem::read);
        let value = ArcSwap::from_pointee(parse(&contents)?);
        Ok(Arc::new(Reloadable { source: Some(Source { label, parse, last_read: Mutex::new(contents) }), value }))
    }

    pub(super) fn in_memory(value: T) -> Arc<Self> {
        Arc::new(Reloadable { source: None, value: ArcSwap::from_pointee(value) })
    }

    pub(super) fn current(&self) -> Arc<T> {
        self.value.load_full()
    }

    pub(super) fn replace(&self, value: T) {
        self.value.store(Arc::new(value));
    }

    /// Reads the files again. Blocks.
    pub(super) fn refresh(&self) {
        let Some(Source { label, parse, last_read }) = &self.source else { return };
        let mut last_read = last_read.lock();
        let contents = last_read.each_ref().map(|pem| Pem::read(&pem.file));
        if contents != *last_read {
            match parse(&contents) {
                Ok(parsed) => {
                    self.replace(parsed);
                    tracing::info!(file = %contents[0].file.path.display(), "{label} reloaded");
                }
                Err(error) => tracing::warn!(%error, "cannot load the new {label}; keeping the old one"),
            }
            *last_read = contents;
        }
    }
}

/// The contents of a PEM file at the time it was read.
#[derive(PartialEq)]
pub(super) struct Pem {
    file: PemFile,
    text: Result<String, String>,
}

impl Pem {
    fn read(file: &PemFile) -> Self {
        // Malformed text is no error, because some tools write names in a code page outside the PEM blocks.
        let text = std::fs::read(&file.path).map(|bytes| encoding_rs::UTF_8.decode(&bytes).0.into_owned());
        Pem { file: file.clone(), text: text.map_err(|error| error.to_string()) }
    }

    pub fn path(&self) -> &Path {
        &self.file.path
    }

    pub fn is_blank(&self) -> bool {
        self.text.as_ref().is_ok_and(|text| text.trim().is_empty())
    }

    pub fn error(&self, reason: impl Display) -> TlsError {
        TlsError::File { file: self.file.clone(), why: reason.to_string() }
    }

    /// Refuses a block that the parser would skip in silence, as after `cat` of files without a final newline.
    fn checked_text(&self) -> Result<&str, TlsError> {
        let text = self.text.as_ref().map_err(|reason| self.error(reason))?;
        let is_misplaced = |line: &str| !line.starts_with('#') && line.rfind("-----BEGIN ").is_some_and(|at| at > 0);
        if text.split(['\r', '\n']).any(is_misplaced) {
            return Err(self.error(MISPLACED_BEGIN));
        }
        Ok(text)
    }

    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        match CertificateDer::pem_slice_iter(self.checked_text()?.as_bytes()).collect::<Result<Vec<_>, _>>() {
            Ok(chain) if chain.is_empty() => Err(self.error(NO_CERTIFICATE)),
            Ok(chain) => Ok(chain),
            Err(_) => Err(self.error(NOT_PEM)),
        }
    }

    /// Discards the parser's error messages, because they may quote a line of the key.
    pub fn private_key(&self) -> Result<Vec<u8>, TlsError> {
        let text = self.checked_text()?;
        let markers = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];
        let is_encrypted = markers.iter().any(|marker| text.contains(marker));
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map(|key| key.secret_der().to_vec()).map_err(|error| {
            self.error(match error {
                _ if is_encrypted => ENCRYPTED,
                pem::Error::NoItemsFound => NO_KEY,
                _ => NOT_PEM,
            })
        })
    }
}
