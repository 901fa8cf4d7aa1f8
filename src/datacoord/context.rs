//! The context that the leader's loops (tasks, compactions, imports, garbage collection) share during one term.

use std::sync::Arc;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_config::LiveConfig;
use roost_milvus::nodes::milvus_channel::MilvusCluster;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::{Command, Reply, TaskCommand, TaskReply};

use crate::data_nodes::DataNodes;
use crate::task::ManifestWriter;

pub(crate) struct TermContext {
    pub(crate) leader: Leader,
    pub(crate) nodes: Arc<DataNodes>,
    pub(crate) cluster: MilvusCluster,
    pub(crate) config: LiveConfig,
    pub(crate) manifests: ManifestWriter,
    /// No compaction starts while a backup holds this lock.
    pub(crate) compaction_gate: Arc<tokio::sync::Mutex<()>>,
}

impl TermContext {
    pub(crate) async fn propose(&self, command: TaskCommand) -> Result<TaskReply, CallError> {
        match self.leader.propose(Command::Task(command)).await? {
            Reply::Task(reply) => Ok(reply),
            other => {
                tracing::error!(?other, "unexpected reply to a task command");
                Err(Rejection::Internal { detail: "unexpected reply of the state machine".into() }.into())
            }
        }
    }
}
