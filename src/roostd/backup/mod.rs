//! Backups that the leader writes to `backup.url`. The log records them (`state/backup`), so that garbage collection
//! keeps their files.
//!
//! - `task`: when a backup is due; `write`: its steps;
//! - `retention`: which backups stay in the vault (`roost_core::vault`); `owner`: whose they are;
//! - `service`: the operators' API; `status`: health and metrics.

mod owner;
mod retention;
mod service;
mod status;
mod task;
#[cfg(test)]
mod tests;
mod write;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use roost_core::admin::Node;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::method_table::MethodTable;
use roost_core::cluster::replica::Replica;
use roost_core::config::{BackupLocation, BackupSchedule, Config, LiveConfig, StorageKind};
use roost_core::objects::Store;
use roost_core::pb::backup::backups_server::BackupsServer;
use roost_core::process::series::on_scrape;
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::{Component, limited};
use roost_core::services::Services;
use roost_core::vault::{SCRATCH, Scratch, Vault};
use tonic::service::Routes;

pub use status::BackupFinding;

/// A node's part in backups. Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    metastore: Metastore,
    shared: Arc<Shared>,
}

struct Shared {
    replica: Arc<dyn Replica>,
    config: Config,
    /// For the tolerance of garbage collection, which may change.
    live: LiveConfig,
    schedule: Option<BackupSchedule>,
    /// Takes the snapshots.
    node: OnceLock<Arc<dyn Node>>,
    /// Guards the scratch folder.
    scratch: Arc<tokio::sync::Mutex<()>>,
    /// Of this term. Two writes of the marker in a folder would share their unfinished file.
    marking: tokio::sync::Mutex<Option<roost_datacoord::TwinWatch>>,
    findings: Mutex<Findings>,
    verifications: Mutex<Vec<service::Verifying>>,
}

/// What this node has found in its term as the leader.
#[derive(Default)]
struct Findings {
    /// Kept backups that are not at the URL.
    missing: BTreeSet<String>,
    /// Why the files at the URL could not be listed or deleted.
    trouble: Option<String>,
    waits_for_upgrade: bool,
}

impl Backups {
    pub fn new(services: &Services, config: &Config) -> Self {
        let shared = Shared {
            replica: services.replica.clone(),
            config: config.clone(),
            live: services.config.clone(),
            // The configuration was checked when it was loaded.
            schedule: config.backup.parsed_schedule().unwrap_or_default(),
            node: OnceLock::new(),
            scratch: Arc::default(),
            marking: tokio::sync::Mutex::default(),
            findings: Mutex::default(),
            verifications: Mutex::default(),
        };
        Backups { metastore: services.metastore.clone(), shared: Arc::new(shared) }
    }

    /// Names the node whose snapshots become the backups.
    pub fn take_from(&self, node: Arc<dyn Node>) {
        self.shared.node.get_or_init(|| node);
    }
}

impl Shared {
    /// A backup must not create the root of a local store: it may be mistyped or not mounted, and is the nodes' own.
    async fn vault_for_writes(&self) -> Result<Vault, String> {
        let storage = &self.config.object_storage;
        if let Some(BackupLocation::Folder(folder)) = self.config.backup.location(storage)?
            && storage.kind == StorageKind::Local
            && folder.starts_with(&storage.root_path)
        {
            Store::connect(storage).await?;
        }
        Vault::open(&self.config).await
    }

    /// Waits until the scratch folder is free.
    async fn scratch(&self) -> Result<Scratch, String> {
        let turn = self.scratch.clone().lock_owned().await;
        Scratch::new(self.config.node.data_dir.join(SCRATCH), Some(turn))
    }
}

impl Component for Backups {
    fn methods(&self) -> &'static [MethodTable] {
        &[Backups::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(BackupsServer<_>, self.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.shared.clone()]
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let shared = self.shared.clone();
        Box::pin(async move {
            tokio::select! {
                () = shared.follow() => {}
                _ = shutdown.requested() => {}
            }
        })
    }

    fn register(&self, registry: &mut Registry) {
        let replica = self.shared.replica.clone();
        on_scrape(registry, move || status::series(replica.as_ref()));
    }
}
