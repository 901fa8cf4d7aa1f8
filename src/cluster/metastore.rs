//! Gives a coordinator's handlers access to the replicated state, through proposals and linearizable reads.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::time::Instant;

use roost_config::{Config, LiveConfig};
use roost_platform::process::backoff::Backoff;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::state::cluster::backup::removals;
use roost_state_machine::state::upgrade::OLDEST_SERVED_VERSION;
use roost_state_machine::state::{Apply, Command, Reply, StoredReply, View};
use tokio::sync::Semaphore;

use crate::call::Call;
use crate::call_error::CallError;
use crate::change_barrier::{BarrierScope, ChangeBarrier};
use crate::leader::tso::{self, TsoAllocator};
use crate::proposer::{Proposer, decode_reply, own_reply};
use crate::raft_node::RaftNode;
use crate::removal_record::RemovalRecord;

/// How long a command is retried while some members do not support it. A new cluster needs a second to query its
/// members' versions, but during an upgrade the operator should not have to wait for the full call deadline.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent large reads. Each one keeps its decoded rows in memory.
const LONG_READS_MAX: usize = 32;

tokio::task_local! {
    /// Set for calls from the client listener. Their long reads queue separately, so they never delay Milvus' nodes.
    pub static IS_CLIENT: bool;
}

/// A limit on the state that `apply` cannot check, because it depends on more than the tables.
#[tonic::async_trait]
pub trait CommandLimit: Send + Sync {
    /// Fails if the command would exceed the limit.
    async fn reserve(&self, store: &Metastore, call: &Call, command: &Command) -> Result<Reservation, CallError>;
}

/// Keeps the room for a command until it is applied.
pub type Reservation = Box<dyn Send + Sync>;

/// Proposes commands and reads the replicated state; cheap to clone.
#[derive(Clone)]
pub struct Metastore {
    raft: Arc<dyn RaftNode>,
    proposer: Arc<Proposer>,
    oracle: Arc<TsoAllocator>,
    change_barrier: Arc<OnceLock<Arc<dyn ChangeBarrier>>>,
    removal_record: Arc<RemovalRecord>,
    limit: Option<Arc<dyn CommandLimit>>,
    config: LiveConfig,
    long_reads: Arc<Semaphore>,
    client_long_reads: Arc<Semaphore>,
}

impl Metastore {
    pub fn new(
        raft: Arc<dyn RaftNode>,
        proposer: Arc<Proposer>,
        oracle: Arc<TsoAllocator>,
        config: LiveConfig,
    ) -> Self {
        let [long_reads, client_long_reads] = [(); 2].map(|()| Arc::new(Semaphore::new(LONG_READS_MAX)));
        Metastore {
            raft,
            proposer,
            oracle,
            change_barrier: Arc::default(),
            removal_record: Arc::default(),
            limit: None,
            config,
            long_reads,
            client_long_reads,
        }
    }

    /// Checks every command against this limit.
    pub fn with_limit(self, limit: Arc<dyn CommandLimit>) -> Self {
        Metastore { limit: Some(limit), ..self }
    }

    /// Returns the current configuration. Read it once per call.
    pub fn config(&self) -> Arc<Config> {
        self.config.get()
    }

    /// Installs the barrier that delays responses to catalog changes, for all clones. Later calls have no effect.
    pub fn set_barrier(&self, change_barrier: Arc<dyn ChangeBarrier>) {
        self.change_barrier.get_or_init(|| change_barrier);
    }

    pub fn removal_record(&self) -> &Arc<RemovalRecord> {
        &self.removal_record
    }

    pub fn raft(&self) -> &Arc<dyn RaftNode> {
        &self.raft
    }

    pub fn proposer(&self) -> &Arc<Proposer> {
        &self.proposer
    }

    /// Proposes a command, and waits until it is applied and has reached the WAL and proxies that depend on it. Must
    /// run on the leader.
    pub async fn propose<C: Apply + Into<Command>>(&self, call: &Call, command: C) -> Result<C::Reply, CallError> {
        own_reply(self.execute_until_usable(call, command.into()).await?)
    }

    async fn execute_until_usable(&self, call: &Call, command: Command) -> Result<Reply, CallError> {
        let scope = BarrierScope::from_command(&command);
        let is_removal = removals::is_removal(&command);
        let reply = self.execute(call, command).await?;
        if let Some(scope) = scope {
            self.wait_until_usable(call, &scope.with_reply(&reply)).await?;
        }
        if is_removal {
            self.removal_record.wait(self.raft.as_ref(), call).await?;
        }
        Ok(reply)
    }

    /// Like [`Self::propose`], but returns once applied. Call [`Self::wait_until_usable`] after a change's last step.
    pub async fn commit<C: Apply + Into<Command>>(&self, call: &Call, command: C) -> Result<C::Reply, CallError> {
        own_reply(self.execute(call, command.into()).await?)
    }

    /// Waits until an applied change has reached the WAL and the proxies. Must run on the leader.
    pub async fn wait_until_usable(&self, call: &Call, scope: &BarrierScope) -> Result<(), CallError> {
        match self.change_barrier.get() {
            Some(barrier) => barrier.wait(call, scope).await,
            None => Ok(()),
        }
    }

    /// Rejects a call based on the current state, without proposing. Must run on the leader. If an earlier attempt of
    /// the same call was already applied, returns the reply that the state machine stored for retries instead.
    pub async fn reject<R: StoredReply>(&self, call: &Call, rejection: Rejection) -> Result<R, CallError> {
        let reply = self.stored_reply(call, rejection).await?;
        if let Some(scope) = BarrierScope::from_reply(&reply) {
            self.wait_until_usable(call, &scope).await?;
        }
        if matches!(reply, Reply::AccessChanged) {
            self.removal_record.wait(self.raft.as_ref(), call).await?;
        }
        own_reply(reply)
    }

    /// Returns the reply to an earlier attempt of this call, or else `rejection`.
    async fn stored_reply(&self, call: &Call, rejection: Rejection) -> Result<Reply, CallError> {
        let stored = self.view(call).await?.stored_reply(call.request)?;
        decode_reply(&stored.ok_or(rejection)?)
    }

    /// Executes a command, and retries for a while if some members do not support it yet. That is the case shortly
    /// after a cluster is created, and while it is upgraded.
    async fn execute(&self, call: &Call, command: Command) -> Result<Reply, CallError> {
        let _reservation = match &self.limit {
            None => None,
            Some(limit) => match limit.reserve(self, call, &command).await {
                // An earlier attempt of this call may have been applied.
                Err(CallError::Rejected(rejection)) => return self.stored_reply(call, rejection).await,
                reserved => Some(reserved?),
            },
        };
        if command.flags().min_apply_version() == OLDEST_SERVED_VERSION {
            return self.proposer.propose(call, command).await;
        }
        let retry_until = call.deadline.min(Instant::now() + UPGRADE_TIMEOUT);
        let mut backoff = Backoff::new(limits::LEADER_BACKOFF_MIN, limits::LEADER_BACKOFF_MAX);
        loop {
            match self.proposer.propose(call, command.clone()).await {
                Err(CallError::Rejected(Rejection::NotSupported { .. }))
                    if Instant::now() + backoff.peek() < retry_until => {}
                result => return result,
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Returns a new hybrid timestamp. Must run on the leader.
    pub async fn timestamp(&self, call: &Call) -> Result<u64, CallError> {
        Ok(self.oracle.allocate(1, call.deadline).await?)
    }

    /// Returns a lower bound for all timestamps served from now on. Works on any node.
    pub fn timestamp_floor(&self) -> io::Result<u64> {
        if let Some(bound) = self.oracle.lower_bound() {
            return Ok(bound);
        }
        let view = self.raft.view()?;
        Ok(tso::compose(view.clock_ms()?.min(view.tso_bound_ms()?)))
    }

    /// Returns a consistent view of everything that was acknowledged before the call. Use it for a few rows only.
    pub async fn view(&self, call: &Call) -> Result<View<'_>, CallError> {
        self.read_barrier(call).await?;
        self.local_view()
    }

    /// Waits until this node has applied every write that was acknowledged before the call.
    pub async fn read_barrier(&self, call: &Call) -> Result<(), CallError> {
        self.raft.read_barrier(call.deadline).await?;
        Ok(())
    }

    /// Returns this node's current view, without a read barrier.
    pub fn local_view(&self) -> Result<View<'_>, CallError> {
        Ok(self.raft.view()?)
    }

    /// Runs a large linearizable read on a blocking thread, so that a long listing does not delay other calls.
    pub async fn list<T: Send + 'static>(
        &self,
        call: &Call,
        read: impl FnOnce(&View<'_>) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        self.raft.read_barrier(call.deadline).await?;
        let raft = self.raft.clone();
        let is_client = IS_CLIENT.try_with(|is_client| *is_client).unwrap_or(false);
        let permits = if is_client { &self.client_long_reads } else { &self.long_reads };
        let permit = tokio::time::timeout_at(call.deadline.into(), permits.clone().acquire_owned()).await;
        let permit =
            permit.map_err(|_| Rejection::RateLimited { detail: "too many long reads on this node".into() })?;
        let task = tokio::task::spawn_blocking(move || {
            // The task owns the permit, because the read may outlive a cancelled caller.
            let _permit = permit;
            let view = raft.view()?;
            read(&view)
        });
        match task.await {
            Ok(result) => result,
            Err(error) => Err(Rejection::Internal { detail: format!("a listing was cut off: {error}") }.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use roost_state_machine::state::cluster::backup::RecordVerification;

    use super::*;
    use crate::leader::clock::{GuardedClock, SystemClock};
    use crate::testing::{SoloRaftNode, call, eventually};

    #[tokio::test]
    async fn a_call_waits_until_the_cluster_supports_its_command() {
        let raft = SoloRaftNode::new();
        raft.lead(1);
        raft.apply_version_max.store(OLDEST_SERVED_VERSION, Ordering::Relaxed);
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.mark_verified(1);
        let oracle = TsoAllocator::new(raft.clone(), clock.clone(), 3000);
        let config = LiveConfig::new(Config::default());
        let metastore = Metastore::new(raft.clone(), Proposer::new(raft.clone(), clock), oracle, config);
        let command = RecordVerification { name: "backup".into(), fault: String::new() };
        let proposal = tokio::spawn(async move { metastore.commit(&call(), command).await });
        assert!(eventually(async || raft.rejected_count.load(Ordering::Relaxed) >= 3).await);
        assert!(!proposal.is_finished());
        raft.apply_version_max.store(13, Ordering::Relaxed);
        proposal.await.unwrap().unwrap();
    }
}
