//! DataCoord manages the segments of collections with their files, the checkpoints of vchannels, and indexes.
//!
//! - `segments`: segments and vchannels;
//! - `recovery`: which segments and log positions make up a collection;
//! - `flush`: flushes; `statistics`: numbers of rows, and sizes;
//! - `index`: the definitions of indexes, and their progress;
//! - `task`: the tasks of data nodes; `data_nodes`: the nodes that run tasks and imports;
//! - `compaction`: merges of segments; `import`: bulk imports; `gc`: the deletion of unused files;
//! - `loops`: the leader's tasks for all of these; `shared`: what they share during a term;
//! - `file_resources`: the files that analyzers read;
//! - `restored`: prepares Milvus' logs after a restore;
//! - `undrop`: dropped collections that can be brought back;
//! - `collection_snapshot`: snapshots of collections, and their restores;
//! - `backup`: backups of the whole state, whose files garbage collection keeps;
//! - `operator`: the operators' API; `finding`: what its checks find; `pages`: Milvus' web pages;
//! - `usage`: counts for metrics and operators.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod collection_snapshot;
mod compaction;
mod data_nodes;
mod expiry;
mod file_resources;
mod finding;
mod flush;
mod gc;
mod import;
mod index;
mod limits;
mod loops;
mod operator;
mod pages;
pub mod recovery;
mod restored;
pub mod segments;
mod service;
mod shared;
pub mod statistics;
mod task;
mod undrop;
pub mod usage;

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_core::admin::operations::Operations;
use roost_core::client::data::collection_snapshots_server::CollectionSnapshotsServer;
use roost_core::client::data::data_server::DataServer;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::leader::clock::GuardedClock;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::method_table::MethodTable;
use roost_core::config::{Config, LiveConfig, ObjectStorage};
use roost_core::pb::data::data_coord_server::DataCoordServer;
use roost_core::process::series::RequestCounts;
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::{Component, limited};
use roost_core::services::Services;
use roost_streamingcoord::broadcast::LogWriter;
use tonic::service::Routes;

pub use finding::Finding;
use gc::StoreProbe;
pub use gc::{Heartbeat, StoreFault, TwinWatch, is_orphan};
pub use index::{builds, definition, index_problems};
use loops::Loops;
pub use operator::task_name;
use operator::{OperatorService, SnapshotService};
use restored::QuarantineTask;
pub use restored::RestoreFinding;
pub use segments::RejectedSave;

/// The DataCoord service. Cheap to clone.
#[derive(Clone)]
pub struct DataCoord {
    metastore: Metastore,
    logs: LogWriter,
    operations: Arc<Operations>,
    config: LiveConfig,
    /// The object store of Milvus' nodes. Its `gc_*` may change, so they are read from `config`.
    storage: Arc<ObjectStorage>,
    probe: Arc<StoreProbe>,
    imported_files: Arc<gc::ImportedFiles>,
    quarantine: Arc<QuarantineTask>,
    resources: Arc<file_resources::ResourceSync>,
    tolerated_imports: Arc<import::Tolerated>,
    loops: Arc<Loops>,
    rejected_saves: segments::RejectedSaves,
    index_requests: RequestCounts,
    ages: Arc<task::Ages>,
    clock: Arc<GuardedClock>,
}

impl DataCoord {
    pub fn new(services: &Services, config: &Config, logs: LogWriter) -> Self {
        let storage = Arc::new(config.object_storage.clone());
        let loops = Loops::new(services.milvus.clone(), services.config.clone());
        let index_requests = RequestCounts::default();
        services.metrics.register_unprefixed(|registry| {
            index_requests.register(registry, "milvus_datacoord_index_req_count", "Requests to create an index");
        });
        DataCoord {
            metastore: services.metastore.clone(),
            logs,
            operations: services.operations.clone(),
            config: services.config.clone(),
            probe: StoreProbe::new(services.config.clone()),
            imported_files: gc::ImportedFiles::new(services.config.clone()),
            quarantine: QuarantineTask::new(storage.clone()),
            resources: file_resources::ResourceSync::new(services.milvus.clone()),
            storage,
            tolerated_imports: Arc::default(),
            rejected_saves: Default::default(),
            index_requests,
            ages: Arc::default(),
            clock: services.clock.clone(),
            loops,
        }
    }
}

impl Component for DataCoord {
    fn methods(&self) -> &'static [MethodTable] {
        &[DataCoord::METHODS, OperatorService::METHODS, SnapshotService::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes
            .add_service(limited!(DataCoordServer<_>, self.clone()))
            .add_service(limited!(DataServer<_>, OperatorService(self.clone())))
            .add_service(limited!(CollectionSnapshotsServer<_>, SnapshotService(self.clone())))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        let dropped = undrop::DroppedCollections { config: self.config.clone() };
        let mut tasks = self.loops.leader_tasks();
        tasks.push(self.probe.clone());
        tasks.push(self.imported_files.clone());
        tasks.push(self.quarantine.clone());
        tasks.push(self.resources.clone());
        tasks.push(Arc::new(segments::Sweeper));
        tasks.push(Arc::new(dropped));
        tasks
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(self.ages.clone().follow(self.metastore.replica().clone(), self.clock.clone(), shutdown))
    }

    fn register(&self, registry: &mut Registry) {
        self.loops.rounds.register(registry);
        self.probe.register(registry);
        self.rejected_saves.register(registry);
    }
}
