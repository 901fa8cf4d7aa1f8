//! A minimal certificate authority (CA), stored as `ca.crt` and `ca.key`.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use roost_config::{PemFile, read_text};
use roost_platform::tls::Connector;

use super::CertSpec;
use crate::exit::CtlError;

const CA_CERT_FILE: &str = "ca.crt";
const CA_KEY_FILE: &str = "ca.key";
const DAY: Duration = Duration::from_secs(86_400);
const CA_VALIDITY_DAYS: u32 = 20 * 365;
const CERT_MODE: u32 = 0o644;
const KEY_MODE: u32 = 0o600;

pub(super) struct CertAuthority {
    pub file: PathBuf,
    pub is_new: bool,
    /// The PEM contents of `file`, to which an operator may have appended another CA.
    bundle: String,
    issuer: Issuer<'static, KeyPair>,
}

impl CertAuthority {
    pub fn exists_in(dir: &Path) -> bool {
        dir.join(CA_CERT_FILE).exists() || dir.join(CA_KEY_FILE).exists()
    }

    /// Loads the CA from `dir`, or creates it if it does not exist.
    pub fn open(dir: &Path) -> Result<Self, CtlError> {
        let file = dir.join(CA_CERT_FILE);
        let key_file = dir.join(CA_KEY_FILE);
        let is_new = !Self::exists_in(dir);
        if is_new {
            let key = KeyPair::generate()?;
            write_atomic(&key_file, &key.serialize_pem(), KEY_MODE)?;
            write_atomic(&file, &ca_params(&key).self_signed(&key)?.pem(), CERT_MODE)?;
        }
        let read = |path: &Path| read_text(path).map_err(|error| CtlError::io(path.display(), &error));
        let invalid_ca = |reason: &dyn std::fmt::Display| {
            CtlError::Failed(format!("{} has no valid CA created by this command ({reason})", dir.display()))
        };
        let key = KeyPair::from_pem(&read(&key_file)?).map_err(|error| invalid_ca(&error))?;
        let issuer = Issuer::new(ca_params(&key), key);
        let ca = CertAuthority { bundle: read(&file)?, file, is_new, issuer };
        ca.self_test().map_err(|failure| invalid_ca(&failure))?;
        Ok(ca)
    }

    /// Issues a trial certificate and verifies it as a node would, before any certificate in use is overwritten.
    fn self_test(&self) -> Result<(), CtlError> {
        let scratch = tempfile::tempdir_in(self.file.with_file_name("."));
        let scratch = scratch.map_err(|error| CtlError::io("a temporary folder", &error))?;
        let [certificate, key] = ["trial.crt", "trial.key"].map(|name| scratch.path().join(name));
        let trial = CertSpec { certificate, key, names: vec!["trial".to_owned()], is_server: true };
        self.issue(&trial, 1)?;
        let pem_file = |path| PemFile { path, setting: "--dir".to_owned() };
        let connector =
            Connector::new(pem_file(self.file.clone()), Some([trial.certificate, trial.key].map(pem_file)), None)?;
        connector.check_own("trial").map_err(|error| CtlError::Failed(error.to_string()))
    }

    /// Writes the certificate for `spec`, a new key, and a copy of the CA certificate.
    pub fn issue(&self, spec: &CertSpec, days: u32) -> Result<(), CtlError> {
        let mut params = with_validity(CertificateParams::new(spec.names.clone())?, days);
        params.distinguished_name.push(DnType::CommonName, &spec.names[0]);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = if spec.is_server { vec![ServerAuth, ClientAuth] } else { vec![ClientAuth] };
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        write_atomic(&spec.certificate.with_file_name(CA_CERT_FILE), &self.bundle, CERT_MODE)?;
        write_atomic(&spec.key, &key.serialize_pem(), KEY_MODE)?;
        write_atomic(&spec.certificate, &certificate.pem(), CERT_MODE)
    }
}

/// Derives the CA's name from its key, so two CAs in one bundle have distinct names and no certificate needs parsing.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = with_validity(CertificateParams::default(), CA_VALIDITY_DAYS);
    let name = format!("Roost authority {:.12}", blake3::hash(key.public_key_raw()).to_hex().as_str());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Sets the validity period. It starts a day early, to allow for machines whose clocks are behind.
fn with_validity(mut params: CertificateParams, days: u32) -> CertificateParams {
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap_or_default();
    params.not_before = now - DAY;
    params.not_after = now + DAY * days;
    params
}

/// Replaces a file atomically, because a node may be reading it.
fn write_atomic(path: &Path, text: &str, mode: u32) -> Result<(), CtlError> {
    let replace = || -> io::Result<()> {
        let dir = path.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(dir)?;
        let mut file = tempfile::Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(dir)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        Ok(file.persist(path).map(drop)?)
    };
    replace().map_err(|error| CtlError::io(path.display(), &error))
}

impl From<rcgen::Error> for CtlError {
    fn from(error: rcgen::Error) -> Self {
        CtlError::Failed(format!("cannot make a certificate: {error}"))
    }
}
