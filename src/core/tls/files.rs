//! Certificates, keys and authorities in PEM files that may be replaced at any time.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::config::{PemFile, read_text};

const NOT_PEM: &str = "is not valid PEM; it may be incomplete, or have lost its line ends";
const NO_CERTIFICATE: &str =
    "holds no certificate in PEM format; convert DER or PKCS#12 with `openssl x509 -in OLD -out NEW`";
const NO_KEY: &str = "holds no private key in PEM format; convert DER or PKCS#12 with `openssl pkey -in OLD -out NEW`";
const ENCRYPTED: &str = "is encrypted; write it without a passphrase: `openssl pkey -in OLD -out NEW`";

/// Why TLS cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    #[error("{} ({}): {why}", file.path.display(), file.setting)]
    File { file: PemFile, why: String },
    #[error("{0} must be set")]
    Unset(&'static str),
    #[error("`{0}` is neither a host name nor an IP address")]
    Name(String),
}

type Parse<T, const N: usize> = fn(&[Pem; N]) -> Result<T, TlsError>;

/// The last usable content of some files. Their times of change are no guide, because copies may keep them.
pub(super) struct Watched<T, const N: usize> {
    what: &'static str,
    parse: Parse<T, N>,
    seen: Mutex<[Pem; N]>,
    value: ArcSwap<T>,
}

impl<T, const N: usize> Watched<T, N> {
    pub(super) fn load(what: &'static str, files: [PemFile; N], parse: Parse<T, N>) -> Result<Arc<Self>, TlsError> {
        let read = files.each_ref().map(Pem::read);
        let value = ArcSwap::from_pointee(parse(&read)?);
        Ok(Arc::new(Watched { what, parse, seen: Mutex::new(read), value }))
    }

    pub(super) fn current(&self) -> Arc<T> {
        self.value.load_full()
    }

    /// Reads the files again. Blocks.
    pub(super) fn refresh(&self) {
        let mut seen = self.seen.lock();
        let read = seen.each_ref().map(|pem| Pem::read(&pem.file));
        if read != *seen {
            match (self.parse)(&read) {
                Ok(parsed) => {
                    self.value.store(Arc::new(parsed));
                    tracing::info!(file = %read[0].file.path.display(), "{} reloaded", self.what);
                }
                Err(error) => tracing::warn!(%error, "cannot load the new {}; keeping the old one", self.what),
            }
            *seen = read;
        }
    }
}

/// A file at one moment.
#[derive(PartialEq)]
pub(super) struct Pem {
    file: PemFile,
    text: Result<String, String>,
}

impl Pem {
    fn read(file: &PemFile) -> Self {
        // Tools write names in any code page around the blocks.
        let lossy = |_| std::fs::read(&file.path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Pem { file: file.clone(), text: read_text(&file.path).or_else(lossy).map_err(|error| error.to_string()) }
    }

    pub fn path(&self) -> &Path {
        &self.file.path
    }

    pub fn is_blank(&self) -> bool {
        self.text.as_ref().is_ok_and(|text| text.trim().is_empty())
    }

    pub fn fault(&self, why: impl Display) -> TlsError {
        TlsError::File { file: self.file.clone(), why: why.to_string() }
    }

    /// Repairs what copying from YAML and joining files does: indentation, byte order marks, a missing line end.
    fn cleaned(&self) -> Result<String, TlsError> {
        let text = self.text.as_ref().map_err(|why| self.fault(why))?;
        let text = text.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
        Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
    }

    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        match CertificateDer::pem_slice_iter(self.cleaned()?.as_bytes()).collect::<Result<Vec<_>, _>>() {
            Ok(chain) if chain.is_empty() => Err(self.fault(NO_CERTIFICATE)),
            Ok(chain) => Ok(chain),
            Err(_) => Err(self.fault(NOT_PEM)),
        }
    }

    /// The parser's own messages may quote a line of the key.
    pub fn private_key(&self) -> Result<Vec<u8>, TlsError> {
        let text = self.cleaned()?;
        let marks = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];
        let is_encrypted = marks.iter().any(|mark| text.contains(mark));
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map(|key| key.secret_der().to_vec()).map_err(|error| {
            self.fault(match error {
                _ if is_encrypted => ENCRYPTED,
                pem::Error::NoItemsFound => NO_KEY,
                _ => NOT_PEM,
            })
        })
    }
}
