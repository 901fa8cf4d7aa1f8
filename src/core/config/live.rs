//! The configuration in force on a running node.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::Config;

/// A handle to the configuration in force. Cheap to clone and to read. Keep the handle, never a copy of a setting that
/// may change: read it once for each call or round, so that one decision sees one configuration.
#[derive(Clone, Debug)]
pub struct LiveConfig {
    current: Arc<ArcSwap<Config>>,
    changed: watch::Sender<()>,
}

impl LiveConfig {
    pub fn new(config: Config) -> Self {
        LiveConfig { current: Arc::new(ArcSwap::from_pointee(config)), changed: watch::Sender::new(()) }
    }

    pub fn get(&self) -> Arc<Config> {
        self.current.load_full()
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
