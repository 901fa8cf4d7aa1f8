//! The current configuration of a running node, which can be replaced atomically.

use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Config;

/// A shared handle to the current configuration; cheap to clone and to read. Store the handle, not a copy of a setting
/// that may change. Read it once per request or loop iteration, so that each decision sees one configuration.
#[derive(Clone, Debug)]
pub struct LiveConfig {
    current: Arc<ArcSwap<Config>>,
    changed: watch::Sender<()>,
    /// The configuration that was hashed last, and its hash.
    hash_cache: Arc<Mutex<(Weak<Config>, String)>>,
}

impl LiveConfig {
    pub fn new(config: Config) -> Self {
        LiveConfig {
            current: Arc::new(ArcSwap::from_pointee(config)),
            changed: watch::Sender::new(()),
            hash_cache: Arc::default(),
        }
    }

    pub fn get(&self) -> Arc<Config> {
        self.current.load_full()
    }

    /// Returns [`Config::shared_hash`], which is computed once for each configuration.
    pub fn shared_hash(&self) -> String {
        let config = self.get();
        let current = Arc::downgrade(&config);
        let mut hash_cache = self.hash_cache.lock();
        if !hash_cache.0.ptr_eq(&current) {
            *hash_cache = (current, config.shared_hash());
        }
        hash_cache.1.clone()
    }

    /// Notifies of changes, e.g. to wake a task that sleeps for a configured interval. Subscribe before the first read.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Installs an already validated configuration and notifies subscribers.
    pub fn replace(&self, mut config: Config) {
        config.object_storage.rotate_from(&self.get().object_storage);
        self.current.store(Arc::new(config));
        self.changed.send_replace(());
    }
}

impl Default for LiveConfig {
    fn default() -> Self {
        Self::new(Config::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_follows_the_configuration() {
        let live = LiveConfig::default();
        let mut config = Config::default();
        assert_eq!(live.shared_hash(), config.shared_hash());
        config.limits.max_partitions = 7;
        live.replace(config);
        assert_eq!(live.shared_hash(), live.get().shared_hash());
    }
}
