//! Keeps the settings of one node equal to its files with the cluster's values above them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_core::admin::operations::Operations;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::keyring::Keyring;
use roost_core::cluster::replica::Replica;
use roost_core::config::{
    Config, ConfigError, LiveConfig, ObjectStorage, Overrides, SECRET_FILES_INTERVAL, Settling, Sources,
};
use roost_core::error::Rejection;
use roost_core::nodes::wal_kind;
use roost_core::pb::settings::Ignored;
use roost_core::process::shutdown::Shutdown;
use roost_core::services::Services;
use roost_core::state::Event;
use roost_core::state::settings::{self, Stored};

use super::log_level::LogLevel;
use super::merge::{Base, Merged, one_line};
use super::report;

/// Keys of Milvus cause no event until a leader has stored the root path, so they are also read at this interval.
const READ_INTERVAL: Duration = Duration::from_secs(5);

/// The only writer of a node's [`LiveConfig`].
pub struct SettingsUpdater {
    replica: Arc<dyn Replica>,
    config: LiveConfig,
    keyring: Arc<Keyring>,
    operations: Arc<Operations>,
    pub(super) log_level: Arc<LogLevel>,
    /// Is held from a read of the tables until its result is in force, so that an older one never replaces a newer one.
    state: Mutex<State>,
}

/// What the settings in force were made of.
pub(super) struct State {
    pub base: Base,
    pub stored: Stored,
    pub merged: Merged,
}

/// Returns the configuration with which a node assembles its components. `own` is that of `base` alone.
pub fn at_start(base: &Base, own: &Config, replica: &dyn Replica) -> Config {
    let merged = read(replica, own).map_err(|error| error.to_string()).and_then(|stored| {
        let merged = base.merge(&stored.values).map_err(|error| one_line(&error))?;
        Ok(merged.config)
    });
    merged.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the cluster's settings; starting with this node's own");
        own.clone()
    })
}

/// Refuses a configuration that names another log than the cluster has used.
pub fn check_log(replica: &dyn Replica, config: &Config) -> Result<(), ConfigError> {
    match replica.view().and_then(|view| wal_kind::change_problem(view.as_ref(), config)) {
        Ok(Some(problem)) => return Err(ConfigError::Invalid { problems: vec![problem] }),
        Ok(None) => {}
        Err(error) => tracing::error!(%error, "cannot read which log the cluster has used"),
    }
    Ok(())
}

fn read(replica: &dyn Replica, config: &Config) -> io::Result<Stored> {
    let view = replica.view()?;
    // Older members ignore Milvus' keys, and all nodes must have the same settings.
    if view.apply_version()? < settings::SINCE {
        return Ok(Stored::default());
    }
    settings::read(view.as_ref(), &config.etcd.root_path)
}

impl SettingsUpdater {
    pub fn new(services: &Services, base: Base) -> Arc<Self> {
        let running = services.config.get();
        let merged = Merged { config: Config::clone(&running), ..Merged::default() };
        let updater = SettingsUpdater {
            replica: services.replica.clone(),
            config: services.config.clone(),
            keyring: services.keyring.clone(),
            operations: services.operations.clone(),
            log_level: LogLevel::new(services.config.clone()),
            state: Mutex::new(State { base, stored: Stored::default(), merged }),
        };
        updater.operations.know(running.shown());
        updater.log_level.apply();
        // After an error the next read tries again, and reports it.
        let stored = read(updater.replica.as_ref(), &running).unwrap_or_default();
        updater.merge(&mut updater.state.lock(), stored);
        Arc::new(updater)
    }

    /// Follows the tables and the files of the store's keys until `shutdown` is requested.
    pub(super) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        tokio::select! {
            () = self.follow_tables(shutdown) => {}
            () = self.follow_store_keys() => {}
        }
    }

    /// Never returns.
    async fn follow_store_keys(self: &Arc<Self>) {
        let (mut readings, mut reported) = (Settling::default(), None);
        let mut reconfigured = self.config.changes();
        loop {
            tokio::time::sleep(SECRET_FILES_INTERVAL).await;
            if !self.config.get().object_storage.has_key_files() {
                let _ = reconfigured.changed().await;
                continue;
            }
            let updater = self.clone();
            let reading = tokio::task::spawn_blocking(move || {
                let known = updater.state.lock().merged.config.object_storage.clone();
                known.reread_keys().map(|read| (known, read))
            });
            // A panic has been printed, and the next round tries again.
            let Some(settled) = reading.await.ok().and_then(|reading| readings.settled(reading)) else { continue };
            let previous = std::mem::replace(&mut reported, settled.as_ref().err().cloned());
            match settled {
                Ok((known, read)) if known != read => {
                    let updater = self.clone();
                    let _ = tokio::task::spawn_blocking(move || updater.take_store_keys(&known, read)).await;
                }
                Err(error) if previous != reported => tracing::warn!(%error, "the store's keys stay as they are"),
                _ => {}
            }
        }
    }

    /// Does nothing if the settings have changed since `known`, because they may name other files. Blocks.
    fn take_store_keys(&self, known: &ObjectStorage, read: ObjectStorage) {
        let mut state = self.state.lock();
        if state.merged.config.object_storage == *known {
            let config = Config { object_storage: read, ..state.merged.config.clone() };
            state.base.sources.take_file_secrets_of(&config);
            let stored = std::mem::take(&mut state.stored);
            self.merge(&mut state, stored);
        }
    }

    async fn follow_tables(self: &Arc<Self>, shutdown: Shutdown) {
        let mut changes = self.replica.changes();
        let mut ticks = tokio::time::interval(READ_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let is_due = tokio::select! {
                _ = shutdown.requested() => return,
                _ = ticks.tick() => true,
                change = changes.next() => change.may_include(|event| matches!(event, Event::SettingChanged { .. })),
            };
            if is_due {
                // The conversion of an error has logged it.
                let _ = self.with_state(|_, _| ()).await;
            }
        }
    }

    /// Puts what this node's tables hold in force, and then runs `work` on a thread that may block.
    pub(super) async fn with_state<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&State, &Config) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let updater = self.clone();
        let working = tokio::task::spawn_blocking(move || -> io::Result<T> {
            let mut state = updater.state.lock();
            let stored = read(updater.replica.as_ref(), &updater.config.get())?;
            if stored != state.stored {
                updater.merge(&mut state, stored);
            }
            Ok(work(&state, &updater.config.get()))
        });
        let cut_off = |error| Rejection::Internal { detail: format!("the settings were not read: {error}") };
        Ok(working.await.map_err(cut_off)??)
    }

    /// Returns the stored values that are not in force on this node.
    pub async fn ignored(self: &Arc<Self>) -> Result<Vec<Ignored>, CallError> {
        self.with_state(|state, _| state.merged.ignored.clone()).await
    }

    /// Takes files that were read again. After an error all settings stay as they are. Blocks.
    pub fn reload(&self, sources: Sources) -> Result<(), ConfigError> {
        let mut state = self.state.lock();
        let base = Base { sources, extensions: state.base.extensions.clone() };
        base.resolve(&Overrides::default())?.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let merged = base.merge(&state.stored.values)?;
        check_log(self.replica.as_ref(), &merged.config)?;
        state.base = base;
        self.put_in_force(&mut state, merged);
        self.keyring.configure(&self.config.get());
        Ok(())
    }

    fn merge(&self, state: &mut State, stored: Stored) {
        match state.base.merge(&stored.values) {
            Ok(merged) => self.put_in_force(state, merged),
            Err(error) => tracing::error!(error = %one_line(&error), "cannot apply the cluster's settings"),
        }
        state.stored = stored;
    }

    fn put_in_force(&self, state: &mut State, merged: Merged) {
        for Ignored { key, reason } in merged.ignored.iter().filter(|one| !state.merged.ignored.contains(one)) {
            tracing::warn!(%key, %reason, "a setting of the cluster is ignored");
        }
        let running = self.config.get();
        let mut next = running.with_live_settings_of(&merged.config);
        next.take_secrets_of(&merged.config);
        let pending: Vec<String> = report::differences(&next, &merged.config).into_keys().collect();
        if !pending.is_empty() {
            tracing::warn!(keys = %pending.join(", "), "changed settings need a restart of this node");
        }
        let changed = report::differences(&running, &next);
        for (key, value) in &changed {
            tracing::info!(%key, ?value, "a setting has changed");
        }
        if !changed.is_empty() {
            self.operations.know(next.shown());
            self.config.replace(next);
            self.log_level.apply();
        }
        state.merged = merged;
    }
}
