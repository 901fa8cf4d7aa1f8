//! Polls a task on its data node. Polling fails once the node has left or has been unresponsive for too long.

use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::index::QueryTaskResponse;

use super::DataNodes;
use super::node::{DataNode, DataNodeError, TaskKey};

/// The delay grows by 10% per poll, so detecting a task's completion adds about 10% to its run time.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2)).with_growth(10);
/// How long a registered data node may be unresponsive before its tasks are reassigned.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The error code of a node that is starting or stopping.
pub(crate) const NOT_READY: i32 = 1;

/// Why an attempt did not finish a task.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttemptError {
    #[error(transparent)]
    Node(#[from] DataNodeError),
    /// A proposal or a read of the replicated state failed. The data node still has the task.
    #[error(transparent)]
    Raft(#[from] CallError),
    #[error("{0}")]
    Retry(String),
    /// Another attempt would fail too.
    #[error("{0}")]
    Failed(String),
    #[error("the node has left")]
    NodeGone,
}

impl AttemptError {
    /// Whether the node may still have the attempt.
    pub(crate) fn may_still_be_running(&self) -> bool {
        matches!(self, AttemptError::Node(DataNodeError::Unreachable(..)) | AttemptError::Raft(_))
    }

    /// Whether the failure is specific to this task, rather than one that any task would have hit.
    pub(crate) fn is_task_failure(&self) -> bool {
        match self {
            AttemptError::Retry(_) | AttemptError::Failed(_) => true,
            AttemptError::Node(DataNodeError::Rejected(_, code, _)) => *code != NOT_READY,
            AttemptError::Node(DataNodeError::Unreachable(..)) | AttemptError::Raft(_) | AttemptError::NodeGone => {
                false
            }
        }
    }
}

impl From<io::Error> for AttemptError {
    fn from(error: io::Error) -> Self {
        AttemptError::Raft(error.into())
    }
}

pub(crate) struct TaskPoller<'n> {
    nodes: &'n DataNodes,
    node: &'n DataNode,
    key: TaskKey,
    /// `None` before the first poll.
    backoff: Option<Backoff>,
    last_response: Instant,
}

impl<'n> TaskPoller<'n> {
    pub(crate) fn new(nodes: &'n DataNodes, node: &'n DataNode, key: TaskKey) -> Self {
        TaskPoller { nodes, node, key, backoff: None, last_response: Instant::now() }
    }

    /// Returns the node's next QueryTask response.
    pub(crate) async fn next(&mut self) -> Result<QueryTaskResponse, AttemptError> {
        loop {
            if let Some(backoff) = &mut self.backoff {
                if self.nodes.find(self.node.session())?.is_none() {
                    return Err(AttemptError::NodeGone);
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
            self.backoff.get_or_insert(POLL_BACKOFF);
            match self.node.query_task(&self.key).await {
                Ok(response) => {
                    self.last_response = Instant::now();
                    return Ok(response);
                }
                Err(error) if self.last_response.elapsed() > UNRESPONSIVE_TIMEOUT => return Err(error.into()),
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_task_is_noticed_soon() {
        let mut backoff = POLL_BACKOFF;
        let mut run_time = Duration::ZERO;
        while run_time < Duration::from_secs(60) {
            let delay = backoff.next_delay();
            assert!(delay <= run_time / 10 + Duration::from_millis(60), "{delay:?} after {run_time:?}");
            run_time += delay;
        }
    }

    #[test]
    fn a_restart_of_the_node_is_no_fault_of_the_task() {
        let rejected = |code| AttemptError::Node(DataNodeError::Rejected(7, code, String::new()));
        let unreachable = AttemptError::Node(DataNodeError::Unreachable(7, String::new()));
        for reason in [AttemptError::NodeGone, unreachable, rejected(NOT_READY), io::Error::other("unread").into()] {
            assert!(!reason.is_task_failure(), "{reason}");
        }
        for reason in [AttemptError::Retry(String::new()), AttemptError::Failed(String::new()), rejected(1100)] {
            assert!(reason.is_task_failure(), "{reason}");
        }
    }
}
