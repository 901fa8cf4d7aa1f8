//! The configuration in force on a running node.

use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Config;

/// A handle to the configuration in force. Cheap to clone and to read. Keep the handle, never a copy of a setting that
/// may change: read it once for each call or round, so that one decision sees one configuration.
#[derive(Clone, Debug)]
pub struct LiveConfig {
    current: Arc<ArcSwap<Config>>,
    changed: watch::Sender<()>,
    /// The configuration that was hashed last, and its hash.
    hashed: Arc<Mutex<(Weak<Config>, String)>>,
}

impl LiveConfig {
    pub fn new(config: Config) -> Self {
        LiveConfig {
            current: Arc::new(ArcSwap::from_pointee(config)),
            changed: watch::Sender::new(()),
            hashed: Arc::default(),
        }
    }

    pub fn get(&self) -> Arc<Config> {
        self.current.load_full()
    }

    /// Returns [`Config::shared_hash`], which is computed once for each configuration.
    pub fn shared_hash(&self) -> String {
        let config = self.get();
        let current = Arc::downgrade(&config);
        let mut hashed = self.hashed.lock();
        if !hashed.0.ptr_eq(&current) {
            *hashed = (current, config.shared_hash());
        }
        hashed.1.clone()
    }

    /// Wakes a task that sleeps for a configured time. Subscribe before the first read.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Puts a valid configuration in force.
    pub fn replace(&self, mut config: Config) {
        config.object_storage.succeed(&self.get().object_storage);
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
        let (live, mut config) = (LiveConfig::default(), Config::default());
        assert_eq!(live.shared_hash(), config.shared_hash());
        config.limits.max_partitions = 7;
        live.replace(config);
        assert_eq!(live.shared_hash(), live.get().shared_hash());
    }
}
