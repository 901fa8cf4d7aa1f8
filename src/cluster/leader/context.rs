//! The handle through which a leader task reads the state, watches changes and proposes commands during one term.

use std::io;
use std::sync::Arc;

use roost_state_machine::limits;
use roost_state_machine::state::{Apply, Command, View};

use crate::call_error::CallError;
use crate::proposer::Proposer;
use crate::raft_node::{ChangeFeed, RaftNode, RaftNodeError};

/// This node as the leader of one term. Cheap to clone.
#[derive(Clone)]
pub struct Leader {
    proposer: Arc<Proposer>,
    term: u64,
}

impl Leader {
    pub fn new(proposer: Arc<Proposer>, term: u64) -> Self {
        Leader { proposer, term }
    }

    /// Returns a handle for the current term, for an RPC that does a leader task's work. Fails unless this node leads.
    pub fn current(proposer: &Arc<Proposer>) -> Result<Self, RaftNodeError> {
        let status = *proposer.raft().leadership().borrow();
        if status.is_self { Ok(Leader::new(proposer.clone(), status.term)) } else { Err(RaftNodeError::NotLeader) }
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn raft(&self) -> &Arc<dyn RaftNode> {
        self.proposer.raft()
    }

    /// Returns a consistent view of the current tables.
    pub fn view(&self) -> io::Result<View<'_>> {
        self.raft().view()
    }

    /// Runs a large read on a blocking thread.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let raft = self.raft().clone();
        let task = tokio::task::spawn_blocking(move || read(&raft.view()?));
        task.await.map_err(io::Error::other)?
    }

    /// Subscribes to future changes. A task must subscribe before its first read, so that it misses none.
    pub fn changes(&self) -> ChangeFeed {
        self.raft().changes()
    }

    /// Returns the time that a Raft log entry proposed now would carry.
    pub fn now_ms(&self) -> u64 {
        self.proposer.now_ms()
    }

    /// Proposes an idempotent command, and waits until it is applied. Fails if the term has ended.
    pub async fn propose<C: Apply + Into<Command>>(&self, command: C) -> Result<C::Reply, CallError> {
        self.ensure_clock_verified().await?;
        self.proposer.propose_internal(self.term, command).await
    }

    /// Like [`Self::propose`], but returns once Raft has committed the entry. The command must be one that cannot fail.
    pub(super) async fn commit_without_apply(&self, command: Command) -> Result<(), CallError> {
        self.ensure_clock_verified().await?;
        self.proposer.commit_internal(self.term, command).await
    }

    pub(super) async fn wait_clock_verified(&self) {
        self.proposer.wait_clock_verified(self.term).await;
    }

    /// Waits until the TSO task has checked this node's wall clock for a forward jump, because each entry's time
    /// advances the replicated clock. Only RPC handlers, and tasks that start right at the election, ever block here.
    async fn ensure_clock_verified(&self) -> Result<(), RaftNodeError> {
        let result = tokio::time::timeout(limits::CLOCK_VERIFY_TIMEOUT, self.wait_clock_verified()).await;
        result.map_err(|_| RaftNodeError::NotLeader)
    }
}
