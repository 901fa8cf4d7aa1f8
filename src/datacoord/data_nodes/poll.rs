//! Polls a task on its node, until the node has left or is silent for too long.

use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::pb::index::QueryTaskResponse;
use roost_core::process::backoff::Backoff;

use super::DataNodes;
use super::node::{DataNode, Error, TaskName};

/// Pauses between polls. They grow by a tenth, so noticing a task's end adds about a tenth to its run time.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2)).growing_by(10);
/// How long a registered data node may be silent before its tasks are given to another node.
const SILENT_MAX: Duration = Duration::from_secs(30);
/// The error code of a node that is starting or stopping.
pub(crate) const NOT_READY: i32 = 1;

/// Why an attempt did not finish a task.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stopped {
    #[error(transparent)]
    Node(#[from] Error),
    /// The node still has the task.
    #[error(transparent)]
    Log(#[from] CallError),
    #[error("{0}")]
    Retry(String),
    /// Another attempt would fail too.
    #[error("{0}")]
    Failed(String),
    #[error("the node has left")]
    NodeGone,
}

impl Stopped {
    /// Whether the node may still have the attempt.
    pub(crate) fn may_leave_task(&self) -> bool {
        matches!(self, Stopped::Node(Error::Unreachable(..)) | Stopped::Log(_))
    }

    /// Whether a node has blamed the task. Otherwise any other task would have stopped too.
    pub(crate) fn is_fault_of_task(&self) -> bool {
        match self {
            Stopped::Retry(_) | Stopped::Failed(_) => true,
            Stopped::Node(Error::Refused(_, code, _)) => *code != NOT_READY,
            Stopped::Node(Error::Unreachable(..)) | Stopped::Log(_) | Stopped::NodeGone => false,
        }
    }
}

impl From<io::Error> for Stopped {
    fn from(error: io::Error) -> Self {
        Stopped::Log(error.into())
    }
}

pub(crate) struct Poll<'n> {
    nodes: &'n DataNodes,
    node: &'n DataNode,
    name: TaskName,
    /// `None` before the first poll.
    backoff: Option<Backoff>,
    last_answer: Instant,
}

impl<'n> Poll<'n> {
    pub(crate) fn new(nodes: &'n DataNodes, node: &'n DataNode, name: TaskName) -> Self {
        Poll { nodes, node, name, backoff: None, last_answer: Instant::now() }
    }

    /// Returns the next answer of the node.
    pub(crate) async fn next(&mut self) -> Result<QueryTaskResponse, Stopped> {
        loop {
            if let Some(backoff) = &mut self.backoff {
                if self.nodes.find(self.node.id, self.node.revision)?.is_none() {
                    return Err(Stopped::NodeGone);
                }
                tokio::time::sleep(backoff.pause()).await;
            }
            self.backoff.get_or_insert(PAUSES);
            match self.node.query(&self.name).await {
                Ok(response) => {
                    self.last_answer = Instant::now();
                    return Ok(response);
                }
                Err(error) if self.last_answer.elapsed() > SILENT_MAX => return Err(error.into()),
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
        let (mut pauses, mut run_time) = (PAUSES, Duration::ZERO);
        while run_time < Duration::from_secs(60) {
            let pause = pauses.pause();
            assert!(pause <= run_time / 10 + Duration::from_millis(60), "{pause:?} after {run_time:?}");
            run_time += pause;
        }
    }

    #[test]
    fn a_restart_of_the_node_is_no_fault_of_the_task() {
        let refused = |code| Stopped::Node(Error::Refused(7, code, String::new()));
        let silent = Stopped::Node(Error::Unreachable(7, String::new()));
        for why in [Stopped::NodeGone, silent, refused(NOT_READY), io::Error::other("unread").into()] {
            assert!(!why.is_fault_of_task(), "{why}");
        }
        for why in [Stopped::Retry(String::new()), Stopped::Failed(String::new()), refused(1100)] {
            assert!(why.is_fault_of_task(), "{why}");
        }
    }
}
