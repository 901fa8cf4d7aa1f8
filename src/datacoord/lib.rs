//! DataCoord manages segments and their files, vchannel checkpoints, and indexes.
//!
//! - `segments`: segments and vchannels;
//! - `recovery`: which segments and WAL positions make up a collection;
//! - `flush`: flushes; `statistics`: row counts and sizes;
//! - `index`: index definitions and build progress; `backfill`: segments that lack the output of a function;
//! - `task`: data node tasks; `data_nodes`: the nodes that run tasks and imports;
//! - `compaction`: segment compaction; `import`: bulk imports; `gc`: deletion of unused files;
//! - `admission`: holds imports, restores and undrops to the quotas and ceilings;
//! - `loops`: the leader's background loops for all of these; `context`: the resources they share during a term;
//! - `file_resources`: the files that analyzers read;
//! - `restore`: prepares Milvus' WALs after a restore;
//! - `undrop`: recovery of dropped collections; `history`: restores to a moment;
//! - `collection_snapshot`: creating and restoring collection snapshots;
//! - `operator`: the operator API; `finding`: health check results; `web_ui`: data for Milvus' web UI;
//! - `usage`: counts for metrics and operators.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod admission;
mod backfill;
mod collection_snapshot;
mod compaction;
mod context;
mod data_nodes;
mod expiry;
mod file_resources;
mod finding;
mod flush;
mod gc;
mod history;
mod import;
mod index;
mod limits;
mod loops;
mod operator;
pub mod recovery;
mod restore;
pub mod segments;
mod service;
pub mod statistics;
mod storage_version;
mod task;
mod undrop;
pub mod usage;
mod web_ui;

use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_cluster::client::data::collection_snapshots_server::CollectionSnapshotsServer;
use roost_cluster::client::data::data_server::DataServer;
use roost_cluster::leader::LeaderTask;
use roost_cluster::leader::clock::GuardedClock;
use roost_cluster::leader::tso::TsoAllocator;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::MethodTable;
use roost_cluster::rpc::component::{Component, limited};
use roost_config::{Config, LiveConfig, ObjectStoreConfig};
use roost_milvus::access::RbacManager;
use roost_milvus::inspect::system_info::SystemInfo;
use roost_milvus::proxies::ProxyRegistry;
use roost_milvus::services::NodeServices;
use roost_platform::process::series::RequestCounts;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::data::data_coord_server::DataCoordServer;
use roost_streamingcoord::broadcast::WalWriter;
use tonic::service::Routes;

pub use backfill::BackfillStage;
pub use collection_snapshot::AnalyzerCheck;
pub use finding::DataCoordFinding;
pub use flush::{Cut, FlushError, Flusher};
use gc::StoreProbe;
pub use gc::{CloneDetector, MarkerHeartbeat, StoreFault, is_orphan};
pub use index::{builds, function_index, index_problems, to_index_info};
use loops::LeaderLoops;
pub use operator::task_name;
use operator::{OperatorService, SnapshotService};
use restore::QuarantineTask;
pub use restore::{ClosedCollection, RestoreFinding};
pub use segments::RejectedSave;
pub use storage_version::writes_storage_v3;

/// The DataCoord service. Cheap to clone.
#[derive(Clone)]
pub struct DataCoord {
    metastore: Metastore,
    accounts: Arc<RbacManager>,
    analyzers: Arc<OnceLock<Arc<dyn AnalyzerCheck>>>,
    wal: WalWriter,
    oracle: Arc<TsoAllocator>,
    proxies: Arc<ProxyRegistry>,
    system: Arc<SystemInfo>,
    config: LiveConfig,
    /// The object store of Milvus' nodes. The `gc_*` settings can change at runtime, so read them from `config`.
    storage: Arc<ObjectStoreConfig>,
    probe: Arc<StoreProbe>,
    migrated_files: Arc<gc::MigratedFilesCheck>,
    /// After a restore, delays channel assignment until the old cluster's streaming nodes have exited.
    quarantine: Arc<QuarantineTask>,
    resources: Arc<file_resources::ResourceSync>,
    loops: Arc<LeaderLoops>,
    rejected_saves: segments::RejectedSaves,
    index_requests: RequestCounts,
    task_ages: Arc<task::TaskAges>,
    clock: Arc<GuardedClock>,
}

impl DataCoord {
    pub fn new(services: &NodeServices, config: &Config, wal: WalWriter) -> Self {
        let storage = Arc::new(config.object_storage.clone());
        let loops = LeaderLoops::new(services.milvus.clone(), services.config.clone());
        let index_requests = RequestCounts::default();
        services.metrics.register_unprefixed(|registry| {
            index_requests.register(registry, "milvus_datacoord_index_req_count", "Requests to create an index");
        });
        DataCoord {
            metastore: services.metastore.clone(),
            accounts: services.accounts.clone(),
            analyzers: Arc::default(),
            wal,
            oracle: services.oracle.clone(),
            proxies: services.proxies.clone(),
            system: services.system_info.clone(),
            config: services.config.clone(),
            probe: StoreProbe::new(services.config.clone()),
            migrated_files: gc::MigratedFilesCheck::new(services.config.clone()),
            quarantine: QuarantineTask::new(storage.clone(), services.oracle.clone()),
            resources: file_resources::ResourceSync::new(services.milvus.clone()),
            storage,
            rejected_saves: Default::default(),
            index_requests,
            task_ages: Arc::default(),
            clock: services.clock.clone(),
            loops,
        }
    }

    /// No compaction starts on this node until the result is dropped. One could mix writes from both sides of a
    /// backup's cut, whereas those that have started read only older segments.
    pub async fn hold_compactions(&self) -> tokio::sync::OwnedMutexGuard<()> {
        self.loops.compaction_gate.clone().lock_owned().await
    }
}

impl Component for DataCoord {
    fn methods(&self) -> &'static [MethodTable] {
        &[DataCoord::METHODS, OperatorService::METHODS, SnapshotService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes
            .add_service(limited!(DataCoordServer<_>, self.clone()))
            .add_service(limited!(DataServer<_>, OperatorService(self.clone())))
            .add_service(limited!(CollectionSnapshotsServer<_>, SnapshotService(self.clone())))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        let dropped = undrop::DroppedCollectionTask { config: self.config.clone() };
        let mut tasks = self.loops.leader_tasks();
        tasks.push(self.probe.clone());
        tasks.push(self.migrated_files.clone());
        tasks.push(self.quarantine.clone());
        tasks.push(Arc::new(restore::ReopenTask(self.clone())));
        tasks.push(self.resources.clone());
        tasks.push(Arc::new(segments::SegmentSweeper));
        tasks.push(Arc::new(dropped));
        tasks.push(Arc::new(flush::FlushTask(self.clone())));
        tasks
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(self.task_ages.clone().run(self.metastore.raft().clone(), self.clock.clone(), shutdown))
    }

    fn register_metrics(&self, registry: &mut Registry) {
        self.loops.round_metrics.register(registry);
        self.probe.register(registry);
        self.rejected_saves.register(registry);
    }
}
