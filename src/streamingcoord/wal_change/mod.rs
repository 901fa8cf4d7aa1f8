//! The leader task that changes the kind of Milvus' WAL. The stages are replicated (`state/streaming/wal_change`), so
//! the next leader continues. Only one channel at a time takes no writes.
//!
//! - `check`: whether every node can use the target; `settings`: what their settings say about it;
//! - `channel`: the work of each stage; `delegators`: the readers of a channel; `messages`: what it appends;
//! - `operator`: the operator API.

mod channel;
mod check;
mod delegators;
mod messages;
mod operator;
mod settings;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::tso::TsoAllocator;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::LiveConfig;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store::{self, WalStage, WorkerRole};
use roost_state_machine::state::streaming::quarantine;
use roost_state_machine::state::streaming::wal_change::{self, AdvanceWalChange, WalChangeStep};
use roost_state_machine::state::{Event, View};

use crate::broadcast::WalAppender;
use crate::limits;
pub(crate) use operator::{describe, request};

/// Backoff after an attempt has failed. A channel may be held meanwhile, so it is short.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// Takes a pchannel, and tells whether QueryCoord is starting a delegator on it.
pub type PendingWatches = dyn Fn(String) -> BoxFuture<'static, Result<bool, CallError>> + Send + Sync;

pub(crate) struct WalChanger {
    pub nodes: Arc<StreamingNodeClients>,
    pub oracle: Arc<TsoAllocator>,
    pub config: LiveConfig,
    pub watches: Arc<PendingWatches>,
}

/// Why an attempt has not reached the next stage.
#[derive(Debug, thiserror::Error)]
enum Error {
    /// Operators get this text.
    #[error("{0}")]
    Obstacle(String),
    /// The attempt must begin again, usually because the channel has a new term.
    #[error("the step is not due")]
    Outdated,
    #[error(transparent)]
    Call(#[from] CallError),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Error::Call(error.into())
    }
}

/// What all attempts of one leader term share.
struct ChangeContext<'a> {
    changer: &'a WalChanger,
    leader: &'a Leader,
    appender: WalAppender,
    holds: channel::HoldPacer,
    /// The channels, each with the time of its switch, whose delegators have all reached the new WAL or were stopped.
    resumed: Mutex<BTreeSet<(String, u64)>>,
}

/// A piece of work. A restored cluster has several channels to change at once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Check,
    Channel(String),
    Finish,
}

#[tonic::async_trait]
impl LeaderTask for WalChanger {
    fn name(&self) -> &'static str {
        "wal_change"
    }

    async fn run(&self, leader: &Leader) {
        let appender = WalAppender::for_wal_change(leader, self.nodes.clone());
        let holds = channel::HoldPacer::default();
        let ctx = ChangeContext { changer: self, leader, appender, holds, resumed: Mutex::default() };
        // Subscribe before the tables are read, so that no change is missed.
        let mut changes = leader.changes();
        let mut started = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        loop {
            // A failed read stops the node.
            for job in leader.view().and_then(|view| due_jobs(&view)).unwrap_or_default() {
                if started.insert(job.clone()) {
                    running.push(ctx.run_job(job));
                }
            }
            let changed = async {
                while !changes.next().await.may_include(|event| matches!(event, Event::AssignmentsChanged { .. })) {}
            };
            tokio::select! {
                Some(job) = running.next() => drop(started.take(&job)),
                () = changed => {}
            }
        }
    }
}

impl ChangeContext<'_> {
    /// Makes attempts for as long as the job is due.
    async fn run_job(&self, job: Job) -> Job {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut reported = String::new();
        while let Err(error) = self.attempt(&job).await {
            match (error, &job) {
                (Error::Obstacle(reason), Job::Channel(name)) => {
                    let obstacle = format!("channel {name}: {reason}");
                    self.report(&obstacle, obstacle != reported).await;
                    reported = obstacle;
                }
                (error, _) => tracing::debug!(?job, %error, "a step of the change of the WAL is retried"),
            }
            tokio::time::sleep(backoff.next_delay()).await;
            if !self.leader.view().and_then(|view| due_jobs(&view)).is_ok_and(|due| due.contains(&job)) {
                break;
            }
        }
        job
    }

    async fn attempt(&self, job: &Job) -> Result<(), Error> {
        match job {
            Job::Check => {
                let check = self.leader.view()?.streaming()?.wal_check.unwrap_or_default();
                self.run_check(&check).await
            }
            Job::Channel(name) => self.change_channel(name).await,
            Job::Finish => {
                let step = WalChangeStep::Finish { needs_backup: self.changer.config.get().backup.url.is_some() };
                if self.leader.propose(AdvanceWalChange { step }).await?.changed {
                    Ok(())
                } else {
                    Err(Error::Outdated)
                }
            }
        }
    }

    /// Stores an obstacle, so that every node can show it. A repeated one does not displace that of another channel.
    async fn report(&self, obstacle: &str, is_new: bool) {
        let change = self.leader.view().and_then(|view| wal_change::running(view.as_ref())).ok().flatten();
        if change.is_some_and(|change| is_new || change.obstacle.is_empty()) {
            tracing::warn!(obstacle, "the change of the WAL makes no progress");
            let step = WalChangeStep::Block { obstacle: obstacle.to_owned() };
            // An error ends the leader's term.
            let _ = self.leader.propose(AdvanceWalChange { step }).await;
        }
    }

    async fn timestamp(&self) -> Result<u64, CallError> {
        Ok(self.changer.oracle.allocate(1, Instant::now() + limits::CALL_TIMEOUT_DEFAULT).await?)
    }

    /// Returns the live streaming nodes, each with the query node in its process if that has registered.
    fn streaming_nodes(&self) -> io::Result<Vec<(store::Worker, Option<store::Worker>)>> {
        let view = self.leader.view()?;
        let exited = self.changer.nodes.exited();
        let is_live =
            |worker: &store::Worker| worker.role() == WorkerRole::StreamingNode && !exited.contains(&worker.id);
        let with_query_node = |worker: store::Worker| view.query_node(worker.id).map(|reader| (worker, reader));
        view.workers()?.into_iter().filter(is_live).map(with_query_node).collect()
    }
}

fn due_jobs(view: &View<'_>) -> io::Result<Vec<Job>> {
    let meta = view.streaming()?;
    let mut jobs = Vec::from_iter(meta.wal_check.filter(|check| check.is_running).map(|_| Job::Check));
    if let Some(change) = meta.wal_change.filter(|change| change.ended_ms == 0) {
        let channels = due_channels(view, change.target)?;
        jobs.extend(channels.is_empty().then_some(Job::Finish));
        jobs.extend(channels.into_iter().map(Job::Channel));
    }
    // The end of a quarantine is followed by assignments.
    if !jobs.is_empty() && quarantine::duration(view.as_ref())?.is_some() {
        jobs.clear();
    }
    Ok(jobs)
}

/// Returns the channels that have begun, or else the next one. Those with the fewest shards go first, so that a fault
/// of the target hurts least.
fn due_channels(view: &View<'_>, target: i32) -> io::Result<Vec<String>> {
    let (idle, begun): (Vec<_>, Vec<_>) =
        view.pchannels()?.into_iter().partition(|row| row.wal_stage() == WalStage::Idle);
    if !begun.is_empty() {
        return Ok(begun.into_iter().map(|row| row.name).collect());
    }
    let control = view.streaming()?.control_channel;
    let mut waiting = Vec::new();
    for row in idle {
        if wal_change::channel_kind(view.as_ref(), &row)?.map(i32::from) != Some(target) {
            waiting.push((view.vchannel_count(&row.name)?, row.name == control, row.name));
        }
    }
    Ok(waiting.into_iter().min().map(|(_, _, name)| name).into_iter().collect())
}
