//! Gives a coordinator's handlers access to the replicated state: they propose commands and read behind a barrier.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use tokio::sync::Semaphore;

use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::cluster::change_barrier::{Change, ChangeBarrier};
use crate::cluster::leader::tso::{self, Oracle};
use crate::cluster::proposer::{Proposer, read_reply};
use crate::cluster::replica::Replica;
use crate::config::{Config, LiveConfig};
use crate::error::Rejection;
use crate::limits;
use crate::process::backoff::Backoff;
use crate::state::{Command, Reply, View};
use std::time::Duration;

/// How long a command waits for members that do not support it yet. A new cluster needs a second to query its members.
/// An operator who upgrades a cluster should not wait for the usual end of a call.
const UPGRADE_WAIT_MAX: Duration = Duration::from_secs(5);
/// Reads of many rows that may run at once. Each holds what it has decoded.
const LONG_READS_MAX: usize = 32;

tokio::task_local! {
    /// Whether the call has come through the client listener. Its long reads then delay none of Milvus' processes.
    pub static IS_CLIENT: bool;
}

/// Proposes commands and reads the replicated state; cheap to clone.
#[derive(Clone)]
pub struct Metastore {
    replica: Arc<dyn Replica>,
    proposer: Arc<Proposer>,
    oracle: Arc<Oracle>,
    change_barrier: Arc<OnceLock<Arc<dyn ChangeBarrier>>>,
    config: LiveConfig,
    long_reads: Arc<Semaphore>,
    long_reads_of_clients: Arc<Semaphore>,
}

impl Metastore {
    pub fn new(replica: Arc<dyn Replica>, proposer: Arc<Proposer>, oracle: Arc<Oracle>, config: LiveConfig) -> Self {
        let [long_reads, long_reads_of_clients] = [(); 2].map(|()| Arc::new(Semaphore::new(LONG_READS_MAX)));
        Metastore {
            replica,
            proposer,
            oracle,
            change_barrier: Arc::default(),
            config,
            long_reads,
            long_reads_of_clients,
        }
    }

    /// Returns the settings in force. Read them once for each call.
    pub fn config(&self) -> Arc<Config> {
        self.config.get()
    }

    /// Delays the answers to changes of the catalogue until the barrier lets them pass. This holds for all clones, and
    /// later calls have no effect.
    pub fn set_barrier(&self, change_barrier: Arc<dyn ChangeBarrier>) {
        self.change_barrier.get_or_init(|| change_barrier);
    }

    pub fn replica(&self) -> &Arc<dyn Replica> {
        &self.replica
    }

    pub fn proposer(&self) -> &Arc<Proposer> {
        &self.proposer
    }

    /// Proposes a command. Must run on the leader. `expected` picks the command's own reply; any other reply is an
    /// internal error.
    pub async fn propose<T>(
        &self,
        call: &Call,
        command: Command,
        expected: impl FnOnce(Reply) -> Result<T, Reply>,
    ) -> Result<T, CallError> {
        let change = Change::by(&command);
        let reply = self.execute(call, command).await?;
        if let Some(change) = change {
            self.wait_until_usable(call, &change.with_reply(&reply)).await?;
        }
        picked(reply, expected)
    }

    /// Like [`Metastore::propose`], for a change with further steps. [`Metastore::wait_until_usable`] must follow them.
    pub async fn commit<T>(
        &self,
        call: &Call,
        command: Command,
        expected: impl FnOnce(Reply) -> Result<T, Reply>,
    ) -> Result<T, CallError> {
        picked(self.execute(call, command).await?, expected)
    }

    /// Waits until logs and proxies have an applied change. Must run on the leader.
    pub async fn wait_until_usable(&self, call: &Call, change: &Change) -> Result<(), CallError> {
        match self.change_barrier.get() {
            Some(barrier) => barrier.wait(call, change).await,
            None => Ok(()),
        }
    }

    /// Rejects a call before it reaches the log, because of the current state. Must run on the leader. If an earlier
    /// copy of the same call has a reply in the log, that reply counts instead.
    pub async fn refuse<T>(
        &self,
        call: &Call,
        why: Rejection,
        expected: impl FnOnce(Reply) -> Result<T, Reply>,
    ) -> Result<T, CallError> {
        let answered = self.view(call).await?.answered(call.request)?;
        let reply = read_reply(&answered.ok_or(why)?)?;
        if let Some(change) = Change::answered_by(&reply) {
            self.wait_until_usable(call, &change).await?;
        }
        picked(reply, expected)
    }

    /// Executes a command, and retries for a while if some members do not support it yet. That is the case shortly
    /// after a cluster is created, and while it is upgraded.
    async fn execute(&self, call: &Call, command: Command) -> Result<Reply, CallError> {
        const ALWAYS_KNOWN: u32 = 1;
        if command.min_apply_version() == ALWAYS_KNOWN {
            return self.proposer.propose(call, command).await;
        }
        let retry_until = call.deadline.min(Instant::now() + UPGRADE_WAIT_MAX);
        let mut backoff = Backoff::new(limits::LEADER_RETRY_MIN, limits::LEADER_RETRY_MAX);
        loop {
            match self.proposer.propose(call, command.clone()).await {
                Err(CallError::Rejected(Rejection::NotSupported { .. }))
                    if Instant::now() + backoff.peek() < retry_until => {}
                answered => return answered,
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    /// Returns a new hybrid timestamp. Must run on the leader.
    pub async fn timestamp(&self, call: &Call) -> Result<u64, CallError> {
        Ok(self.oracle.allocate(1, call.deadline).await?)
    }

    /// Returns a timestamp that is not above any timestamp served from now on. Works on any node.
    pub fn timestamp_floor(&self) -> io::Result<u64> {
        if let Some(moment) = self.oracle.moment() {
            return Ok(moment);
        }
        let view = self.replica.view()?;
        Ok(tso::compose(view.clock_ms()?.min(view.tso_bound_ms()?)))
    }

    /// Returns a consistent view of everything that was acknowledged before the call. Use it for a few rows only.
    pub async fn view(&self, call: &Call) -> Result<View<'_>, CallError> {
        self.barrier(call).await?;
        self.local_view()
    }

    /// Waits until this node shows everything that was acknowledged before the call.
    pub async fn barrier(&self, call: &Call) -> Result<(), CallError> {
        self.replica.read_barrier(call.deadline).await?;
        Ok(())
    }

    /// Returns this node's current view, without a read barrier.
    pub fn local_view(&self) -> Result<View<'_>, CallError> {
        Ok(self.replica.view()?)
    }

    /// Reads many rows behind a barrier, on a thread that may block. A long listing must not delay other calls.
    pub async fn list<T: Send + 'static>(
        &self,
        call: &Call,
        read: impl FnOnce(&View<'_>) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        self.replica.read_barrier(call.deadline).await?;
        let replica = self.replica.clone();
        let is_client = IS_CLIENT.try_with(|is_client| *is_client).unwrap_or(false);
        let queue = if is_client { &self.long_reads_of_clients } else { &self.long_reads };
        let turn = tokio::time::timeout_at(call.deadline.into(), queue.clone().acquire_owned()).await;
        let turn = turn.map_err(|_| Rejection::RateLimited { detail: "too many long reads on this node".into() })?;
        let reading = tokio::task::spawn_blocking(move || {
            // The read may outlast its caller.
            let _turn = turn;
            let view = replica.view()?;
            read(&view)
        });
        match reading.await {
            Ok(result) => result,
            Err(error) => Err(Rejection::Internal { detail: format!("a listing was cut off: {error}") }.into()),
        }
    }
}

fn picked<T>(reply: Reply, expected: impl FnOnce(Reply) -> Result<T, Reply>) -> Result<T, CallError> {
    expected(reply).map_err(|reply| {
        tracing::error!(?reply, "unexpected reply type for a command");
        Rejection::Internal { detail: "unexpected reply of the state machine".into() }.into()
    })
}

/// Picks one kind of reply for [`Metastore::propose`]: `reply!(Reply::IdsAllocated { first, .. } => first)`.
#[macro_export]
macro_rules! reply {
    ($pattern:pat => $value:expr) => {
        |reply| match reply {
            $pattern => Ok($value),
            other => Err(other),
        }
    };
}

pub use reply;
