//! DataCoord manages the segments of collections with their files, the checkpoints of vchannels, and indexes.
//!
//! - `segments`: segments and vchannels;
//! - `recovery`: which segments and log positions make up a collection;
//! - `flush`: flushes; `statistics`: numbers of rows, and sizes;
//! - `index`: the definitions of indexes, and their progress;
//! - `task`: the tasks of data nodes; `data_nodes`: the nodes that run tasks and imports;
//! - `compaction`: merges of segments; `import`: bulk imports; `gc`: the deletion of unused files;
//! - `restored`: prepares Milvus' logs after a restore;
//! - `undrop`: dropped collections that can be brought back;
//! - `backup`: backups of the whole state, whose files garbage collection keeps;
//! - `operator`: the operators' API; `pages`: Milvus' web pages.

pub mod backup;
mod compaction;
mod data_nodes;
mod flush;
mod gc;
mod import;
mod index;
mod limits;
mod operator;
mod pages;
pub mod recovery;
mod restored;
pub mod segments;
mod service;
pub mod statistics;
mod task;
mod undrop;

use std::sync::Arc;

use prometheus_client::registry::Registry;
use roost_core::admin::operations::Operations;
use roost_core::client::data::data_server::DataServer;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::metastore::Metastore;
use roost_core::config::{Index, ObjectStorage};
use roost_core::objects::{self, files};
use roost_core::pb::data::data_coord_server::DataCoordServer;
use roost_core::rpc::component::{Component, limited};
use roost_streamingcoord::broadcast::LogWriter;
use tonic::service::Routes;

use gc::StoreProbe;
pub use gc::is_orphan;
pub use index::{builds, definition, index_problems};
use operator::OperatorService;
use restored::QuarantineTask;
pub use task::TaskScheduler;

/// The DataCoord service. Cheap to clone.
#[derive(Clone)]
pub struct DataCoord {
    metastore: Metastore,
    logs: LogWriter,
    operations: Arc<Operations>,
    /// The object store of Milvus' nodes.
    storage: Arc<ObjectStorage>,
    probe: Arc<StoreProbe>,
    quarantine: Arc<QuarantineTask>,
    index: Arc<Index>,
    tolerated_imports: Arc<import::Tolerated>,
    tasks: Arc<TaskScheduler>,
    rejected_saves: segments::RejectedSaves,
}

impl DataCoord {
    pub fn new(
        metastore: Metastore,
        logs: LogWriter,
        operations: Arc<Operations>,
        storage: Arc<ObjectStorage>,
        tasks: Arc<TaskScheduler>,
    ) -> Self {
        let probe = StoreProbe::new(logs.service.replica.clone(), logs.proposer.clone(), storage.clone());
        let quarantine = QuarantineTask::new(logs.service.replica.clone(), logs.proposer.clone(), storage.clone());
        DataCoord {
            metastore,
            logs,
            operations,
            storage,
            probe,
            quarantine,
            index: Arc::default(),
            tolerated_imports: Arc::default(),
            rejected_saves: Default::default(),
            tasks,
        }
    }

    /// Replaces Milvus' default settings of indexes.
    #[must_use]
    pub fn with_index_settings(self, settings: Index) -> Self {
        DataCoord { index: Arc::new(settings), ..self }
    }
}

impl Component for DataCoord {
    fn services(&self) -> &'static [&'static str] {
        &["milvus.proto.data.DataCoord", "roost.data.v1.Data"]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes
            .add_service(limited!(DataCoordServer<_>, self.clone()))
            .add_service(limited!(DataServer<_>, OperatorService(self.clone())))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        let (replica, proposer) = (self.logs.service.replica.clone(), self.logs.proposer.clone());
        let (drop_tolerance_ms, limits) = (self.storage.gc_drop_tolerance_ms, self.metastore.limits.as_ref().into());
        let dropped = undrop::DroppedCollections {
            replica: replica.clone(),
            proposer: proposer.clone(),
            drop_tolerance_ms,
            limits,
        };
        let sweeper = Arc::new(segments::Sweeper { replica, proposer });
        vec![self.tasks.clone(), self.probe.clone(), self.quarantine.clone(), sweeper, Arc::new(dropped)]
    }

    fn register(&self, registry: &mut Registry) {
        self.tasks.rounds.register(registry);
        self.probe.register(registry);
        self.rejected_saves.register(registry);
    }
}
