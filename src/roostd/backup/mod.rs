//! Metadata backups, which the leader writes to `backup.url`. The state machine records each backup, so that
//! garbage collection keeps the data files that the backup references.
//!
//! - `task` decides when a backup is due, `flush` saves the buffered writes for it, and `write` creates it.
//! - `removals` records the rights that end after a backup.
//! - `retention` deletes old backups; `owner` detects other clusters that still use them.
//! - `service` is the operator API; `verdict` records its verifications; `status` reports health and metrics.

mod flush;
mod owner;
mod removals;
mod retention;
mod service;
mod status;
mod task;
#[cfg(test)]
mod tests;
mod verdict;
mod write;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use roost_admin::AdminNode;
use roost_cluster::backup_store::{BackupStore, SCRATCH_DIR, ScratchDir};
use roost_cluster::leader::LeaderTask;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::MethodTable;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::removal_record::RemovalRecord;
use roost_cluster::rpc::component::{Component, limited};
use roost_config::{BackupLocation, BackupSchedule, Config, LiveConfig, StorageKind};
use roost_datacoord::DataCoord;
use roost_milvus::services::NodeServices;
use roost_platform::objects::StorageClient;
use roost_platform::process::series::on_scrape;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::backup::backups_server::BackupsServer;
use tonic::service::Routes;

pub use status::BackupProblem;

/// The backup component of a node. Cheap to clone.
#[derive(Clone)]
pub struct BackupService {
    metastore: Metastore,
    ctx: Arc<BackupContext>,
}

struct BackupContext {
    raft: Arc<dyn RaftNode>,
    config: Config,
    /// The source of the GC drop tolerance, which can change at runtime.
    live_config: LiveConfig,
    schedule: Option<BackupSchedule>,
    /// The node whose snapshots become the backups.
    node: OnceLock<Arc<dyn AdminNode>>,
    datacoord: OnceLock<DataCoord>,
    removal_record: Arc<RemovalRecord>,
    scratch_lock: Arc<tokio::sync::Mutex<()>>,
    /// Detects a running copy of this cluster; reset in each term. The lock also serializes owner marker writes, which
    /// share one temporary file on a local disk.
    clone_detector: tokio::sync::Mutex<Option<roost_datacoord::CloneDetector>>,
    status: Mutex<LeaderStatus>,
    verifications: Mutex<Vec<service::VerificationJob>>,
}

/// The backup problems that this node has found during its term as leader.
#[derive(Default)]
struct LeaderStatus {
    /// Retained backups that are missing from `backup.url`.
    missing: BTreeSet<String>,
    /// Why the files at the URL could not be listed or deleted.
    cleanup_error: Option<String>,
    /// Why the latest removals of access are not at the URL.
    removals_error: Option<String>,
}

impl BackupService {
    pub fn new(services: &NodeServices, config: &Config) -> Self {
        let removal_record = services.metastore.removal_record().clone();
        if config.backup.url().is_some() {
            removal_record.set_count(0);
        }
        let ctx = BackupContext {
            raft: services.raft.clone(),
            config: config.clone(),
            live_config: services.config.clone(),
            // The configuration was checked when it was loaded.
            schedule: config.backup.parsed_schedule().unwrap_or_default(),
            node: OnceLock::new(),
            datacoord: OnceLock::new(),
            removal_record,
            scratch_lock: Arc::default(),
            clone_detector: tokio::sync::Mutex::default(),
            status: Mutex::default(),
            verifications: Mutex::default(),
        };
        BackupService { metastore: services.metastore.clone(), ctx: Arc::new(ctx) }
    }

    pub fn set_node(&self, node: Arc<dyn AdminNode>, datacoord: DataCoord) {
        self.ctx.node.get_or_init(|| node);
        self.ctx.datacoord.get_or_init(|| datacoord);
    }
}

impl BackupContext {
    /// Fails rather than create the root of local object storage, which belongs to the Milvus nodes. If the root is
    /// missing, its path may be mistyped or not mounted.
    async fn writable_store(&self) -> Result<BackupStore, String> {
        let storage = &self.config.object_storage;
        if let Some(BackupLocation::Dir(dir)) = self.config.backup.location(storage)?
            && storage.kind == StorageKind::Local
            && dir.starts_with(&storage.root_path)
        {
            StorageClient::connect(storage).await?;
        }
        BackupStore::open(&self.config).await
    }

    /// Waits for exclusive use of the scratch directory.
    async fn acquire_scratch_dir(&self) -> Result<ScratchDir, String> {
        let guard = self.scratch_lock.clone().lock_owned().await;
        ScratchDir::new(self.config.node.data_dir.join(SCRATCH_DIR), Some(guard))
    }
}

impl Component for BackupService {
    fn methods(&self) -> &'static [MethodTable] {
        &[BackupService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(BackupsServer<_>, self.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.ctx.clone()]
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let ctx = self.ctx.clone();
        Box::pin(async move {
            tokio::select! {
                () = ctx.run_follower_loop() => {}
                _ = shutdown.requested() => {}
            }
        })
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let raft = self.ctx.raft.clone();
        on_scrape(registry, move || status::metrics(raft.as_ref()));
    }
}
