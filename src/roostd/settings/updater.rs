//! Keeps a node's live configuration up to date as its files and the cluster's stored settings change.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_cluster::call_error::CallError;
use roost_cluster::keyring::Keyring;
use roost_cluster::raft_node::RaftNode;
use roost_config::{
    Config, ConfigError, ConfigOverrides, ConfigSources, Debouncer, LiveConfig, ObjectStoreConfig, SECRET_POLL_INTERVAL,
};
use roost_milvus::inspect::system_info::SystemInfo;
use roost_milvus::nodes::wal_kind;
use roost_milvus::services::NodeServices;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::settings::Ignored;
use roost_state_machine::state::Event;
use roost_state_machine::state::cluster::settings::{self, StoredSettings};

use super::log_level::LogLevel;
use super::merge::{BaseConfig, MergedConfig, format_error};
use super::report;

/// Milvus keys emit no event until a leader has stored the root path, so they are also polled at this interval.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The only writer of a node's [`LiveConfig`].
pub struct SettingsUpdater {
    raft: Arc<dyn RaftNode>,
    config: LiveConfig,
    keyring: Arc<Keyring>,
    system_info: Arc<SystemInfo>,
    pub(super) log_level: Arc<LogLevel>,
    /// Locked from reading the stored settings until they are applied, so that older values never replace newer ones.
    state: Mutex<SettingsState>,
}

/// The inputs and the result of the last merge.
pub(super) struct SettingsState {
    pub base: BaseConfig,
    pub stored: StoredSettings,
    pub merged: MergedConfig,
}

/// Returns the configuration with which a node builds its components. `local` is the result of `base` alone.
pub fn startup_config(base: &BaseConfig, local: &Config, raft: &dyn RaftNode) -> Config {
    let merged = read_stored(raft, local).map_err(|error| error.to_string()).and_then(|stored| {
        let merged = base.merge(&stored.values).map_err(|error| format_error(&error))?;
        Ok(merged.config)
    });
    merged.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the cluster's settings; starting with this node's own");
        local.clone()
    })
}

/// Rejects a configuration whose WAL kind differs from the one that the cluster has used.
pub fn check_wal_kind(raft: &dyn RaftNode, config: &Config) -> Result<(), ConfigError> {
    match raft.view().and_then(|view| wal_kind::check_unchanged(view.as_ref(), config)) {
        Ok(Some(problem)) => return Err(ConfigError::Invalid { problems: vec![problem] }),
        Ok(None) => {}
        Err(error) => tracing::error!(%error, "cannot read which WAL the cluster has used"),
    }
    Ok(())
}

fn read_stored(raft: &dyn RaftNode, config: &Config) -> io::Result<StoredSettings> {
    settings::read(raft.view()?.as_ref(), &config.etcd.root_path)
}

impl SettingsUpdater {
    pub fn new(services: &NodeServices, base: BaseConfig) -> Arc<Self> {
        let running = services.config.get();
        let merged = MergedConfig { config: Config::clone(&running), ..MergedConfig::default() };
        let updater = SettingsUpdater {
            raft: services.raft.clone(),
            config: services.config.clone(),
            keyring: services.keyring.clone(),
            system_info: services.system_info.clone(),
            log_level: LogLevel::new(services.config.clone()),
            state: Mutex::new(SettingsState { base, stored: StoredSettings::default(), merged }),
        };
        updater.system_info.set_settings(running.list_settings());
        updater.log_level.apply();
        // On error, the next poll retries and reports it.
        let stored = read_stored(updater.raft.as_ref(), &running).unwrap_or_default();
        updater.merge(&mut updater.state.lock(), stored);
        Arc::new(updater)
    }

    /// Watches the stored settings and the object store's credential files until `shutdown` is requested.
    pub(super) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        tokio::select! {
            () = self.watch_settings(shutdown) => {}
            () = self.watch_credentials() => {}
        }
    }

    /// Reloads the object store credentials when their files change. Never returns.
    async fn watch_credentials(self: &Arc<Self>) {
        let mut debouncer = Debouncer::default();
        let mut last_error = None;
        let mut reconfigured = self.config.subscribe();
        loop {
            tokio::time::sleep(SECRET_POLL_INTERVAL).await;
            if !self.config.get().object_storage.has_key_files() {
                let _ = reconfigured.changed().await;
                continue;
            }
            let updater = self.clone();
            let result = tokio::task::spawn_blocking(move || {
                let old = updater.state.lock().merged.config.object_storage.clone();
                old.reread_keys().map(|new| (old, new))
            });
            // If the task panicked, the panic was already printed and the next iteration retries.
            let Some(stable) = result.await.ok().and_then(|result| debouncer.observe(result)) else { continue };
            let previous = std::mem::replace(&mut last_error, stable.as_ref().err().cloned());
            match stable {
                Ok((old, new)) if old != new => {
                    let updater = self.clone();
                    let _ = tokio::task::spawn_blocking(move || updater.update_credentials(&old, new)).await;
                }
                Err(error) if previous != last_error => {
                    tracing::warn!(%error, "cannot reload the object store credentials; keeping the current ones")
                }
                _ => {}
            }
        }
    }

    /// Does nothing if the settings no longer equal `old`, because they may now name other files. Blocks.
    fn update_credentials(&self, old: &ObjectStoreConfig, new: ObjectStoreConfig) {
        let mut state = self.state.lock();
        if state.merged.config.object_storage == *old {
            let config = Config { object_storage: new, ..state.merged.config.clone() };
            state.base.sources.update_file_secrets(&config);
            let stored = std::mem::take(&mut state.stored);
            self.merge(&mut state, stored);
        }
    }

    async fn watch_settings(self: &Arc<Self>, shutdown: Shutdown) {
        let mut changes = self.raft.changes();
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let is_due = tokio::select! {
                _ = shutdown.requested() => return,
                _ = ticks.tick() => true,
                change = changes.next() => change.may_include(|event| matches!(event, Event::SettingChanged { .. })),
            };
            if is_due {
                // Any error was already logged by its conversion to `CallError`.
                let _ = self.with_state(|_, _| ()).await;
            }
        }
    }

    /// Applies the latest stored settings, then runs `work` on a blocking thread.
    pub(super) async fn with_state<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&SettingsState, &Config) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let updater = self.clone();
        let task = tokio::task::spawn_blocking(move || -> io::Result<T> {
            let mut state = updater.state.lock();
            let stored = read_stored(updater.raft.as_ref(), &updater.config.get())?;
            if stored != state.stored {
                updater.merge(&mut state, stored);
            }
            Ok(work(&state, &updater.config.get()))
        });
        let aborted = |error| Rejection::Internal { detail: format!("the settings were not read: {error}") };
        Ok(task.await.map_err(aborted)??)
    }

    /// Returns the stored values that this node ignores.
    pub async fn ignored(self: &Arc<Self>) -> Result<Vec<Ignored>, CallError> {
        self.with_state(|state, _| state.merged.ignored.clone()).await
    }

    /// Applies reloaded configuration files. On error, all settings stay unchanged. Blocks.
    pub fn reload(&self, sources: ConfigSources) -> Result<(), ConfigError> {
        let mut state = self.state.lock();
        let base = BaseConfig { sources, extensions: state.base.extensions.clone() };
        for warning in base.resolve(&ConfigOverrides::default())?.warnings {
            tracing::warn!("{warning}");
        }
        let merged = base.merge(&state.stored.values)?;
        check_wal_kind(self.raft.as_ref(), &merged.config)?;
        state.base = base;
        self.apply(&mut state, merged);
        // The secrets' files may hang, and every call that needs the settings would then hold a thread.
        drop(state);
        self.keyring.configure(&self.config.get());
        Ok(())
    }

    fn merge(&self, state: &mut SettingsState, stored: StoredSettings) {
        match state.base.merge(&stored.values) {
            Ok(merged) => self.apply(state, merged),
            Err(error) => tracing::error!(error = %format_error(&error), "cannot apply the cluster's settings"),
        }
        state.stored = stored;
    }

    fn apply(&self, state: &mut SettingsState, merged: MergedConfig) {
        for Ignored { key, reason } in merged.ignored.iter().filter(|item| !state.merged.ignored.contains(item)) {
            tracing::warn!(%key, %reason, "a setting of the cluster is ignored");
        }
        let running = self.config.get();
        let mut next = running.with_live_settings(&merged.config);
        next.update_secrets(&merged.config);
        let pending: Vec<String> = report::diff(&next, &merged.config).into_keys().collect();
        if !pending.is_empty() {
            tracing::warn!(keys = %pending.join(", "), "changed settings need a restart of this node");
        }
        let changed = report::diff(&running, &next);
        for (key, value) in &changed {
            tracing::info!(%key, ?value, "a setting has changed");
        }
        if !changed.is_empty() {
            self.system_info.set_settings(next.list_settings());
            self.config.replace(next);
            self.log_level.apply();
        }
        state.merged = merged;
    }
}
