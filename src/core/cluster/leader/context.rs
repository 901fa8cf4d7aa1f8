//! What a leader's task works with during one term: the state, its changes, and the log.

use std::io;
use std::sync::Arc;

use crate::cluster::call_error::CallError;
use crate::cluster::proposer::Proposer;
use crate::cluster::replica::{self, ChangeFeed, Replica};
use crate::limits;
use crate::state::{Command, Reply, View};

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

    /// Returns the leader of the present term, for a call that does a task's work. Fails on any other node.
    pub fn current(proposer: &Arc<Proposer>) -> Result<Self, replica::Error> {
        let seen = *proposer.replica().leadership().borrow();
        if seen.is_self { Ok(Leader::new(proposer.clone(), seen.term)) } else { Err(replica::Error::NotLeader) }
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn replica(&self) -> &Arc<dyn Replica> {
        self.proposer.replica()
    }

    /// Returns a consistent view of the current tables.
    pub fn view(&self) -> io::Result<View<'_>> {
        self.replica().view()
    }

    /// Reads many rows, on a thread that may block.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let replica = self.replica().clone();
        let reading = tokio::task::spawn_blocking(move || read(&replica.view()?));
        reading.await.map_err(io::Error::other)?
    }

    /// Subscribes to the changes from now on. A task does so before its first read, so that it misses none.
    pub fn changes(&self) -> ChangeFeed {
        self.replica().changes()
    }

    /// Returns the time that an entry would get now.
    pub fn now_ms(&self) -> u64 {
        self.proposer.now_ms()
    }

    /// Executes an idempotent command, unless the term has ended.
    pub async fn propose(&self, command: Command) -> Result<Reply, CallError> {
        self.may_stamp().await?;
        self.proposer.propose_internal(self.term, command).await
    }

    /// Commits a command that cannot be rejected, and does not wait until it is executed.
    pub(super) async fn commit(&self, command: Command) -> Result<(), CallError> {
        self.may_stamp().await?;
        self.proposer.commit_internal(self.term, command).await
    }

    pub(super) async fn clock_settled(&self) {
        self.proposer.clock_settled(self.term).await;
    }

    /// The replicated time never goes back, so an unchecked clock must not stamp any entry. Only calls, and tasks that
    /// start at the election, ever wait here.
    async fn may_stamp(&self) -> Result<(), replica::Error> {
        let settled = tokio::time::timeout(limits::CLOCK_SETTLE_WAIT, self.clock_settled()).await;
        settled.map_err(|_| replica::Error::NotLeader)
    }
}
