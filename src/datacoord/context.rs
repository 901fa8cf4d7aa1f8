//! The context that the leader's loops (tasks, compactions, imports, garbage collection) share during one term.

use std::sync::Arc;

use roost_cluster::leader::Leader;
use roost_config::LiveConfig;
use roost_milvus::nodes::milvus_channel::MilvusCluster;

use crate::admission::AdmittedJobs;
use crate::data_nodes::DataNodes;
use crate::task::manifests::ManifestWriter;

pub(crate) struct TermContext {
    pub(crate) leader: Leader,
    pub(crate) nodes: Arc<DataNodes>,
    pub(crate) cluster: MilvusCluster,
    pub(crate) config: LiveConfig,
    pub(crate) manifests: ManifestWriter,
    pub(crate) admitted_jobs: AdmittedJobs,
    /// No compaction starts while a backup holds this lock.
    pub(crate) compaction_gate: Arc<tokio::sync::Mutex<()>>,
}
