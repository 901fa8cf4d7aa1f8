//! The secrets that a node sends and accepts. They follow their files, so that a cluster changes them while it runs.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use roost_raft::network::Secret;

use crate::config::{self, Config, SECRET_FILES_INTERVAL, Settling, read_secrets};

/// Both passwords of the etcd API share it, so a token stays valid when a former secret becomes Milvus' password.
const ETCD_CONTEXT: &str = "roost 2026 etcd token v1";
const FINGERPRINT_CONTEXT: &str = "roost 2026 secret fingerprint v1";

type Reading = Result<Vec<config::Secret>, String>;

/// The secrets of one node.
pub struct Keyring {
    /// The cluster's secret on the peer and internal listeners.
    pub cluster: Secret,
    /// The cluster's secret as a password of the etcd API.
    pub etcd_root: Secret,
    /// Milvus' password of the etcd API.
    pub etcd_milvus: Secret,
    settings: Mutex<[Setting; 2]>,
}

/// One setting with its values.
#[derive(Default)]
struct Setting {
    key: &'static str,
    holders: Vec<Secret>,
    file: Option<PathBuf>,
    readings: Settling<Reading>,
    /// The last reading that was put in force or reported.
    taken: Option<Reading>,
}

impl Keyring {
    /// Reads the files that `config` names.
    pub fn of(config: &Config) -> Arc<Self> {
        let cluster = Secret::derive(config.cluster_secret());
        let etcd_root = Secret::empty(ETCD_CONTEXT);
        let etcd_milvus = Secret::empty(ETCD_CONTEXT);
        let settings = Mutex::new([
            Setting { key: "cluster.secret", holders: vec![cluster.clone(), etcd_root.clone()], ..Setting::default() },
            Setting { key: "milvus.password", holders: vec![etcd_milvus.clone()], ..Setting::default() },
        ]);
        let keyring = Keyring { cluster, etcd_root, etcd_milvus, settings };
        keyring.configure(config);
        Arc::new(keyring)
    }

    /// Puts the values or files of `config` in force. Blocks.
    pub fn configure(&self, config: &Config) {
        let [cluster, milvus] = &mut *self.settings.lock();
        cluster.configure(config.cluster.secret.clone(), config.cluster.secret_file.clone());
        milvus.configure(config.milvus.password.clone(), config.milvus.password_file.clone());
    }

    /// Follows the files. Never returns.
    pub async fn follow(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SECRET_FILES_INTERVAL).await;
            if !self.may_have_files() {
                continue;
            }
            let keyring = self.clone();
            // A panic has been printed, and the next round tries again.
            let _ = tokio::task::spawn_blocking(move || keyring.poll()).await;
        }
    }

    /// Does not wait for the lock, whose holder may be reading a file.
    fn may_have_files(&self) -> bool {
        self.settings.try_lock().is_none_or(|settings| settings.iter().any(|setting| setting.file.is_some()))
    }

    fn poll(&self) {
        self.settings.lock().iter_mut().for_each(Setting::poll);
    }
}

impl Setting {
    fn configure(&mut self, value: Option<config::Secret>, file: Option<PathBuf>) {
        self.file = file;
        match self.file.as_deref().map(read_secrets) {
            Some(reading) => self.take(reading),
            None if value.is_none() && self.taken.is_none() => {}
            None => self.take(Ok(Vec::from_iter(value))),
        }
    }

    fn poll(&mut self) {
        let Some(reading) = self.file.as_deref().map(read_secrets) else { return };
        if let Some(reading) = self.readings.settled(reading) {
            self.take(reading);
        }
    }

    fn take(&mut self, reading: Reading) {
        if self.taken.as_ref() == Some(&reading) {
            return;
        }
        match &reading {
            Ok(secrets) => self.put_in_force(secrets),
            Err(error) => tracing::warn!(key = %self.key, %error, "the secrets stay as they are"),
        }
        self.taken = Some(reading);
    }

    fn put_in_force(&self, secrets: &[config::Secret]) {
        let texts: Vec<&str> = secrets.iter().map(config::Secret::expose).collect();
        self.holders.iter().for_each(|holder| holder.replace(&texts));
        let fingerprints: Vec<String> = texts.into_iter().map(fingerprint).collect();
        tracing::info!(key = %self.key, fingerprints = %fingerprints.join(","), "secrets are in force");
    }
}

/// Returns four digits that tell secrets apart. They are too few to confirm a guess.
pub fn fingerprint(secret: &str) -> String {
    let [first, second, ..] = blake3::derive_key(FINGERPRINT_CONTEXT, secret.as_bytes());
    format!("{first:02x}{second:02x}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peers::secret_proof;

    const OLD: &str = "the old secret of the tests";
    const NEW: &str = "the new secret of the tests";

    #[test]
    fn only_a_file_that_is_whole_and_valid_replaces_the_secrets() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        std::fs::write(&path, OLD).unwrap();
        let mut config = Config::default();
        config.cluster.secret_file = Some(path.clone());
        let keyring = Keyring::of(&config);
        assert!(keyring.may_have_files() && !Keyring::of(&Config::default()).may_have_files());
        for (content, sent) in [("", OLD), ("", OLD), (&NEW[..20], OLD), (NEW, OLD), (NEW, NEW)] {
            std::fs::write(&path, content).unwrap();
            keyring.poll();
            assert_eq!(keyring.cluster.token(), secret_proof(sent), "{content}");
        }
    }

    #[test]
    fn a_removed_password_is_no_longer_accepted() {
        let mut config = Config::default();
        config.milvus.password = Some(config::Secret::new(OLD));
        let keyring = Keyring::of(&config);
        let token = keyring.etcd_milvus.token_of(OLD);
        assert!(keyring.etcd_milvus.accepts(token.as_bytes()));
        keyring.configure(&Config::default());
        assert!(!keyring.etcd_milvus.accepts(token.as_bytes()));
    }
}
