//! The secrets that a node sends and accepts. They are reloaded from their files, so they can be rotated at runtime.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use roost_config::{self as config, Config, Debouncer, SECRET_POLL_INTERVAL, read_secrets};
use roost_raft::network::SharedSecret;
use tokio::sync::watch;

/// Key derivation context of both etcd passwords.
const ETCD_CONTEXT: &str = "roost 2026 etcd token v1";
const FINGERPRINT_CONTEXT: &str = "roost 2026 secret fingerprint v1";
const COORDINATOR_ID_CONTEXT: &str = "roost 2026 server id of the coordinator v1";
/// Tools read the id from JSON as a float, which is exact up to 53 bits.
const COORDINATOR_ID_BITS: u32 = 53;

type ReadResult = Result<Vec<config::Secret>, String>;

pub struct Keyring {
    /// The cluster's secret on the peer and internal listeners.
    pub cluster: SharedSecret,
    /// The cluster's secret, used as a password for the etcd API.
    pub etcd_root: SharedSecret,
    /// The password that Milvus uses for the etcd API.
    pub etcd_milvus: SharedSecret,
    sources: Mutex<[SecretSource; 2]>,
    in_force: watch::Sender<SecretsInForce>,
}

#[derive(Clone, Default, PartialEq)]
pub struct SecretsInForce {
    pub cluster: Vec<config::Secret>,
    pub milvus: Vec<config::Secret>,
}

/// One secret setting, and the in-memory secrets that it updates.
#[derive(Default)]
struct SecretSource {
    key: &'static str,
    targets: Vec<SharedSecret>,
    file: Option<PathBuf>,
    debouncer: Debouncer<ReadResult>,
    installed: Vec<config::Secret>,
    /// The last result that was installed, or logged as an error.
    last_result: Option<ReadResult>,
}

impl Keyring {
    /// Creates the keyring, reading any secret files that `config` specifies.
    pub fn from_config(config: &Config) -> Arc<Self> {
        let cluster = SharedSecret::derive(config.cluster_secret());
        let etcd_root = SharedSecret::empty(ETCD_CONTEXT);
        let etcd_milvus = SharedSecret::empty(ETCD_CONTEXT);
        let sources = Mutex::new([
            SecretSource {
                key: "cluster.secret",
                targets: vec![cluster.clone(), etcd_root.clone()],
                ..SecretSource::default()
            },
            SecretSource { key: "milvus.password", targets: vec![etcd_milvus.clone()], ..SecretSource::default() },
        ]);
        let keyring = Keyring { cluster, etcd_root, etcd_milvus, sources, in_force: watch::Sender::default() };
        keyring.configure(config);
        Arc::new(keyring)
    }

    /// Applies the secrets or secret files in `config`. Blocks on file I/O.
    pub fn configure(&self, config: &Config) {
        let mut sources = self.sources.lock();
        let [cluster, milvus] = &mut *sources;
        cluster.configure(config.cluster.secret.clone(), config.cluster.secret_file.clone());
        milvus.configure(config.milvus.password.clone(), config.milvus.password_file.clone());
        self.announce(&sources);
    }

    fn announce(&self, [cluster, milvus]: &[SecretSource; 2]) {
        let new = SecretsInForce { cluster: cluster.installed.clone(), milvus: milvus.installed.clone() };
        self.in_force.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
    }

    /// Returns the secrets, and reports each change after it has taken effect.
    pub fn in_force(&self) -> watch::Receiver<SecretsInForce> {
        self.in_force.subscribe()
    }

    /// Waits until `is_revoked`, which is asked at once and after each change of the secrets.
    pub fn until<F: Fn() -> bool + Send>(&self, is_revoked: F) -> impl Future<Output = ()> + Send + use<F> {
        let mut changes = self.in_force();
        async move {
            while !is_revoked() {
                if changes.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    /// Returns a server id for the coordinator that cannot be guessed, and that changes with the secrets that read it.
    /// Milvus' processes read it from the etcd API and send it with their calls, so it serves as their password. The
    /// cluster secret also keeps whoever learns the id from testing guesses of Milvus' password against it.
    pub fn coordinator_id(&self) -> Option<i64> {
        let in_force = self.in_force.borrow();
        let secrets: Vec<&str> = in_force.cluster.iter().chain(&in_force.milvus).map(config::Secret::expose).collect();
        let digest = blake3::derive_key(COORDINATOR_ID_CONTEXT, secrets.join("\n").as_bytes());
        let bits = u64::from_be_bytes(*digest.first_chunk()?) >> (u64::BITS - COORDINATOR_ID_BITS);
        (!in_force.milvus.is_empty()).then_some(bits.cast_signed())
    }

    /// Polls the secret files for changes. Never returns.
    pub async fn watch_files(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SECRET_POLL_INTERVAL).await;
            if !self.may_have_files() {
                continue;
            }
            let keyring = self.clone();
            // A panic has already been logged, and the next iteration retries.
            let _ = tokio::task::spawn_blocking(move || keyring.poll()).await;
        }
    }

    /// Returns true if the lock is busy instead of waiting, because its holder may be reading a file.
    fn may_have_files(&self) -> bool {
        self.sources.try_lock().is_none_or(|sources| sources.iter().any(|source| source.file.is_some()))
    }

    fn poll(&self) {
        let mut sources = self.sources.lock();
        for source in sources.iter_mut() {
            source.poll();
        }
        self.announce(&sources);
    }
}

impl SecretSource {
    fn configure(&mut self, value: Option<config::Secret>, file: Option<PathBuf>) {
        self.file = file;
        match self.file.as_deref().map(read_secrets) {
            Some(result) => self.update(result),
            None if value.is_none() && self.last_result.is_none() => {}
            None => self.update(Ok(Vec::from_iter(value))),
        }
    }

    fn poll(&mut self) {
        let Some(result) = self.file.as_deref().map(read_secrets) else { return };
        if let Some(result) = self.debouncer.observe(result) {
            self.update(result);
        }
    }

    fn update(&mut self, result: ReadResult) {
        if self.last_result.as_ref() == Some(&result) {
            return;
        }
        match &result {
            Ok(secrets) => self.install(secrets),
            Err(error) => tracing::warn!(key = %self.key, %error, "the secrets stay as they are"),
        }
        self.last_result = Some(result);
    }

    fn install(&mut self, secrets: &[config::Secret]) {
        self.installed = secrets.to_vec();
        let texts: Vec<&str> = secrets.iter().map(config::Secret::expose).collect();
        for target in &self.targets {
            target.replace(&texts);
        }
        let fingerprints: Vec<String> = texts.into_iter().map(fingerprint).collect();
        tracing::info!(key = %self.key, fingerprints = %fingerprints.join(","), "secrets are in force");
    }
}

/// Returns four hex digits that identify a secret in logs. They are too few to confirm a guessed secret.
pub fn fingerprint(secret: &str) -> String {
    let [first, second, ..] = blake3::derive_key(FINGERPRINT_CONTEXT, secret.as_bytes());
    format!("{first:02x}{second:02x}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::secret_proof;

    const OLD: &str = "the old secret of the tests";
    const NEW: &str = "the new secret of the tests";

    #[test]
    fn only_a_file_that_is_whole_and_valid_replaces_the_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        std::fs::write(&path, OLD).unwrap();
        let mut config = Config::default();
        config.cluster.secret_file = Some(path.clone());
        let keyring = Keyring::from_config(&config);
        assert!(keyring.may_have_files() && !Keyring::from_config(&Config::default()).may_have_files());
        for (content, sent) in [("", OLD), ("", OLD), (&NEW[..20], OLD), (NEW, OLD), (NEW, NEW)] {
            std::fs::write(&path, content).unwrap();
            keyring.poll();
            assert_eq!(keyring.cluster.token(), secret_proof(sent), "{content}");
        }
    }

    #[test]
    fn the_id_of_the_coordinator_depends_on_both_secrets() {
        let id = |secret: &str, password: &str| {
            let mut config = Config::default();
            config.cluster.secret = Some(config::Secret::new(secret));
            config.milvus.password = Some(config::Secret::new(password));
            Keyring::from_config(&config).coordinator_id().unwrap()
        };
        assert_ne!(id(OLD, "password"), id(NEW, "password"));
        assert_ne!(id(OLD, "password"), id(OLD, "another"));
    }

    #[test]
    fn a_removed_password_is_no_longer_accepted() {
        let mut config = Config::default();
        config.milvus.password = Some(config::Secret::new(OLD));
        let keyring = Keyring::from_config(&config);
        let token = keyring.etcd_milvus.derive_token(OLD);
        assert!(keyring.etcd_milvus.accepts(token.as_bytes()));
        keyring.configure(&Config::default());
        assert!(!keyring.etcd_milvus.accepts(token.as_bytes()));
    }
}
