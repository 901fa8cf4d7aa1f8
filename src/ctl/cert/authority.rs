//! A small certificate authority in two files.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use roost_core::config::{PemFile, read_text};
use roost_core::tls::Connector;

use super::Holder;
use crate::exit::Failure;

const CERTIFICATE: &str = "ca.crt";
const KEY: &str = "ca.key";
const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 20 * 365;
const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;

pub(super) struct Authority {
    pub file: PathBuf,
    pub is_new: bool,
    /// The file's text. An operator may have added another authority to it.
    trusted: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub fn is_in(folder: &Path) -> bool {
        folder.join(CERTIFICATE).exists() || folder.join(KEY).exists()
    }

    /// Reads the authority in `folder`, or makes one.
    pub fn open(folder: &Path) -> Result<Self, Failure> {
        let (file, key_file) = (folder.join(CERTIFICATE), folder.join(KEY));
        let is_new = !Self::is_in(folder);
        if is_new {
            let key = KeyPair::generate()?;
            write(&key_file, &key.serialize_pem(), PRIVATE)?;
            write(&file, &own_parameters(&key).self_signed(&key)?.pem(), PUBLIC)?;
        }
        let read = |path: &Path| read_text(path).map_err(|error| Failure::io(path.display(), &error));
        let foreign = |why: &dyn std::fmt::Display| {
            Failure::Failed(format!("{} has no valid authority of this command ({why})", folder.display()))
        };
        let key = KeyPair::from_pem(&read(&key_file)?).map_err(|error| foreign(&error))?;
        let issuer = Issuer::new(own_parameters(&key), key);
        let authority = Authority { trusted: read(&file)?, file, is_new, issuer };
        authority.try_out().map_err(|failure| foreign(&failure))?;
        Ok(authority)
    }

    /// Verifies a certificate as a node would, before one in use is overwritten.
    fn try_out(&self) -> Result<(), Failure> {
        let scratch = tempfile::tempdir_in(self.file.with_file_name("."));
        let scratch = scratch.map_err(|error| Failure::io("a temporary folder", &error))?;
        let [certificate, key] = ["trial.crt", "trial.key"].map(|name| scratch.path().join(name));
        let trial = Holder { certificate, key, names: vec!["trial".to_owned()], is_server: true };
        self.issue(&trial, 1)?;
        let named = |path| PemFile { path, setting: "--dir".to_owned() };
        let own = Connector::new(named(self.file.clone()), Some([trial.certificate, trial.key].map(named)), None)?;
        own.check_own("trial").map_err(|error| Failure::Failed(error.to_string()))
    }

    /// Writes the holder's certificate, a new key, and a copy of the authority's certificate.
    pub fn issue(&self, holder: &Holder, days: u32) -> Result<(), Failure> {
        let mut parameters = dated(CertificateParams::new(holder.names.clone())?, days);
        parameters.distinguished_name.push(DnType::CommonName, &holder.names[0]);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = if holder.is_server { vec![ServerAuth, ClientAuth] } else { vec![ClientAuth] };
        let key = KeyPair::generate()?;
        let certificate = parameters.signed_by(&key, &self.issuer)?;
        write(&holder.certificate.with_file_name(CERTIFICATE), &self.trusted, PUBLIC)?;
        write(&holder.key, &key.serialize_pem(), PRIVATE)?;
        write(&holder.certificate, &certificate.pem(), PUBLIC)
    }
}

/// The name follows from the key. So two authorities in one file differ, and no certificate must be parsed.
fn own_parameters(key: &KeyPair) -> CertificateParams {
    let mut parameters = dated(CertificateParams::default(), AUTHORITY_DAYS);
    let name = format!("Roost authority {:.12}", blake3::hash(key.public_key_raw()).to_hex().as_str());
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

/// A certificate is valid since yesterday, for machines whose clocks are behind.
fn dated(mut parameters: CertificateParams, days: u32) -> CertificateParams {
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap_or_default();
    parameters.not_before = now - DAY;
    parameters.not_after = now + DAY * days;
    parameters
}

/// Replaces a file in one step, because a node may be reading it.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let replace = || -> io::Result<()> {
        let folder = path.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(folder)?;
        let mut file = tempfile::Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        Ok(file.persist(path).map(drop)?)
    };
    replace().map_err(|error| Failure::io(path.display(), &error))
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Failure::Failed(format!("cannot make a certificate: {error}"))
    }
}
