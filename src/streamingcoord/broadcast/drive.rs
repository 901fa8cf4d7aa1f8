//! Executes one broadcast once it holds its resource locks: connects to the owners of all its vchannels, commits
//! `Begin`, appends the message and commits the acks. The last ack finishes the broadcast. A retry resumes from the
//! committed state. `task.own` marks a broadcast caused by a catalog change rather than submitted by a caller.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::{StreamExt, TryFutureExt, stream};
use prost::Message as _;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_config::{self as config, LiveConfig};
use roost_platform::process::backoff::Backoff;
use roost_raft::injected_bug;
use roost_state_machine::pb::messages::MessageType;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::{AckedCheckpoint, ProduceMessageResponseResult};
use roost_state_machine::state::engine::limits::MAX_CHECKPOINT_BYTES;
use roost_state_machine::state::streaming::broadcast::{AbandonBroadcast, BeginBroadcasts, FinishBroadcast};
use roost_state_machine::state::streaming::broadcast::{AckBroadcast, message};
use tokio::sync::{Notify, Semaphore};

use super::metrics::BroadcastMetrics;
use super::producer_pool::ProducerPool;
use super::progress::BroadcastProgress;
use super::{producer, time_tick};
use crate::limits;

/// Maximum number of acks per Raft entry. Each is up to 5 KiB.
const ACK_BATCH_SIZE: usize = 256;
/// How often an in-flight append checks whether the node has already acknowledged its message.
const ACK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An attempt releases its concurrency permit after this time, so that an unresponsive WAL cannot block all broadcasts.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(1);

/// Takes the ids of a collection and its new partition, and completes when that may take rows.
pub type PartitionGate = dyn Fn(i64, i64) -> BoxFuture<'static, ()> + Send + Sync;

/// Resources that all broadcasts of one leader term share.
pub(super) struct BroadcastContext {
    pub(super) leader: Leader,
    pub(super) producers: ProducerPool,
    pub(super) progress: Arc<BroadcastProgress>,
    pub(super) metrics: Arc<BroadcastMetrics>,
    pub(super) config: LiveConfig,
    pub(super) partition_gate: Option<Arc<PartitionGate>>,
    /// Limits the broadcasts that append at the same time.
    pub(super) attempt_permits: Semaphore,
    /// Limits the total size of the message copies in flight.
    pub(super) byte_permits: Semaphore,
}

/// Why an attempt did not finish the broadcast.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttemptError {
    #[error(transparent)]
    Append(#[from] producer::ProduceError),
    #[error(transparent)]
    Propose(#[from] CallError),
    #[error("an earlier broadcast is not finished yet")]
    Blocked,
    #[error("its messages are not consumed yet")]
    NotConsumed,
}

/// Returns when the broadcast is finished or abandoned. `wake` signals a change that may allow progress.
pub(super) async fn drive(ctx: Arc<BroadcastContext>, id: i64, wake: Arc<Notify>) {
    let mut backoff = Backoff::new(limits::BROADCAST_RETRY_MIN, limits::BROADCAST_RETRY_MAX);
    let mut started = Instant::now();
    loop {
        let error = match ctx.get_pending(id) {
            Ok(None) => {
                // A node sent the last acknowledgement, unless the broadcast was abandoned.
                if ctx.task_exists(id) {
                    ctx.metrics.record_finished(started.elapsed());
                }
                return;
            }
            Ok(Some((task, _))) if task.awaits_flush => {
                wake.notified().await;
                started = Instant::now();
                continue;
            }
            Ok(Some((task, payload))) => {
                ctx.pass_partition_gate(&task).await;
                match ctx.with_permit(ctx.attempt(&task, &payload)).await {
                    Ok(()) => {
                        ctx.metrics.record_finished(started.elapsed());
                        return;
                    }
                    Err(AttemptError::NotConsumed) => {
                        // This is not a failure: the next acknowledgement wakes this task.
                        backoff.skip_to_max();
                        AttemptError::NotConsumed
                    }
                    Err(error) => {
                        if ctx.abandon_if_stuck(&task, &error, started.elapsed()).await {
                            return;
                        }
                        error
                    }
                }
            }
            Err(error) => AttemptError::Append(error.into()),
        };
        tracing::debug!(id, reason = %error, "broadcast not finished yet; retrying");
        wait_for_retry(&mut backoff, &wake).await;
    }
}

pub(super) async fn wait_for_retry(backoff: &mut Backoff, wake: &Notify) {
    tokio::select! {
        () = tokio::time::sleep(backoff.next_delay()) => {}
        () = wake.notified() => tokio::time::sleep(limits::BROADCAST_RETRY_MIN).await,
    }
}

impl BroadcastContext {
    pub(super) fn get_pending(
        &self,
        id: i64,
    ) -> std::io::Result<Option<(store::BroadcastTask, store::BroadcastMessage)>> {
        let view = self.leader.view()?;
        let broadcasts = view.broadcasts();
        let Some(task) = broadcasts.task(id)?.filter(store::BroadcastTask::is_pending) else { return Ok(None) };
        Ok(broadcasts.message(id)?.map(|payload| (task, payload)))
    }

    /// Proxies see a new partition when the WALs have it. Until then it takes no rows that searches could skip.
    async fn pass_partition_gate(&self, task: &store::BroadcastTask) {
        let Some(gate) = &self.partition_gate else { return };
        if task.begun || task.kind() != MessageType::CreatePartition {
            return;
        }
        // A failed read stops the node.
        let partition = self.leader.view().and_then(|view| view.broadcasts().partition_id(task));
        if let Ok(Some(partition)) = partition {
            gate(task.subject_id, partition).await;
        }
    }

    /// Waits until the nodes have acknowledged the broadcast. If it was sent only once, no append response is needed.
    pub(super) async fn wait_for_ack(&self, id: i64) {
        loop {
            tokio::time::sleep(ACK_POLL_INTERVAL).await;
            if self.get_pending(id).is_ok_and(|task| task.is_none()) {
                return;
            }
        }
    }

    async fn with_permit<T>(&self, attempt: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let permit = self.attempt_permits.acquire().await;
        let mut attempt = std::pin::pin!(attempt);
        if let Ok(outcome) = tokio::time::timeout(PERMIT_HOLD_MAX, &mut attempt).await {
            return outcome;
        }
        drop(permit);
        attempt.await
    }

    fn task_exists(&self, id: i64) -> bool {
        let view = self.leader.view();
        view.and_then(|view| view.broadcasts().task(id)).is_ok_and(|task| task.is_some())
    }

    async fn attempt(
        &self,
        task: &store::BroadcastTask,
        payload: &store::BroadcastMessage,
    ) -> Result<(), AttemptError> {
        let id = task.id;
        // With `ack_sync_up`, the ack comes only once the message is consumed. Do not append it again meanwhile.
        let is_done = |channel: &store::BroadcastChannel| {
            channel.acked || (task.ack_sync_up && self.progress.is_appended(id, &channel.vchannel))
        };
        let unacked: Vec<&str> =
            task.channels.iter().filter(|channel| !is_done(channel)).map(|channel| channel.vchannel.as_str()).collect();
        if !unacked.is_empty() {
            if !task.begun {
                self.connect_all(&unacked).await?;
                self.begin(id).await?;
            }
            tokio::select! {
                result = self.append(task, payload, &unacked) => result?,
                // A resent message must hold its locks until its response arrives, or it could land after a later one.
                () = self.wait_for_ack(id), if task.own && !task.begun => {}
            }
        }
        // Acknowledgements that arrived after the task was read count too.
        let Some((task, _)) = self.get_pending(id).map_err(producer::ProduceError::from)? else { return Ok(()) };
        if task.unacked() > 0 {
            return Err(AttemptError::NotConsumed);
        }
        // Acks committed by older Roost versions do not finish the broadcast.
        self.leader.propose(FinishBroadcast { id }).await?;
        Ok(())
    }

    /// Connects to the node of every vchannel, so that a broadcast reaches either all of them or none.
    async fn connect_all(&self, vchannels: &[&str]) -> Result<(), producer::ProduceError> {
        let futures: Vec<_> = vchannels.iter().map(|vchannel| self.producers.get(vchannel)).collect();
        let mut connecting = stream::iter(futures).buffer_unordered(limits::APPEND_CONCURRENCY);
        while let Some(result) = connecting.next().await {
            result?;
        }
        Ok(())
    }

    async fn begin(&self, id: i64) -> Result<(), AttemptError> {
        let begun = self.leader.propose(BeginBroadcasts { ids: vec![id] }).await?;
        if begun.ids.contains(&id) { Ok(()) } else { Err(AttemptError::Blocked) }
    }

    /// Gives a message a time tick of at least its change's timestamp, so that later messages get higher ticks.
    fn barrier_property(&self, task: &store::BroadcastTask) -> std::io::Result<Option<(String, String)>> {
        let changed_ts: fn(store::Collection) -> u64 = match task.kind() {
            // An import with an earlier or equal tick would fail.
            MessageType::TruncateCollection => |row| row.truncated_ts,
            // An earlier moment must have no row of the new schema.
            MessageType::AlterCollection => |row| row.updated_ts,
            _ => return Ok(None),
        };
        Ok(self.leader.view()?.collection_by_id(task.subject_id)?.map(changed_ts).map(time_tick::barrier))
    }

    /// Appends to these vchannels, and commits the successful appends even if others failed.
    async fn append(
        &self,
        task: &store::BroadcastTask,
        payload: &store::BroadcastMessage,
        vchannels: &[&str],
    ) -> Result<(), AttemptError> {
        let template = message::MessageTemplate::new(task, payload);
        let permits = template.copy_size().clamp(1, limits::IN_FLIGHT_BYTES_MAX);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let barrier = self.barrier_property(task).map_err(CallError::from)?;
        let append_one = |vchannel: String| {
            let template = &template;
            let barrier = barrier.clone();
            async move {
                // The semaphore is never closed.
                let _permit = self.byte_permits.acquire_many(permits).await;
                let started = Instant::now();
                let mut copy = template.copy_for(&vchannel);
                copy.properties.extend(barrier);
                let outcome = self.producers.append(&vchannel, copy).await;
                self.metrics.record_append(outcome.is_ok(), started.elapsed());
                (vchannel, outcome)
            }
        };
        let skipped = usize::from(injected_bug::is_active("acknowledge-unreached") && vchannels.len() > 1);
        let (skipped, vchannels) = vchannels.split_at(skipped);
        let futures: Vec<_> = vchannels.iter().map(|vchannel| append_one(vchannel.to_string())).collect();
        let outcomes: Vec<_> = stream::iter(futures).buffer_unordered(limits::APPEND_CONCURRENCY).collect().await;
        let mut checkpoints: Vec<_> = skipped.iter().map(|vchannel| (vchannel.to_string(), Vec::new())).collect();
        let mut first_error = None;
        for (vchannel, outcome) in outcomes {
            match outcome {
                Ok(result) => {
                    checkpoints.push((vchannel.clone(), encode_checkpoint(&result)));
                    self.progress.record_append(task.id, &vchannel, result);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        if !task.ack_sync_up {
            for checkpoints in checkpoints.chunks(ACK_BATCH_SIZE) {
                let acked = AckBroadcast { id: task.id, checkpoints: checkpoints.to_vec(), finish: true };
                self.leader.propose(acked).await?;
            }
        }
        first_error.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Abandons a caller's broadcast that has not begun, if it exceeds a configured limit.
    async fn abandon_if_stuck(&self, task: &store::BroadcastTask, error: &AttemptError, waited: Duration) -> bool {
        let id = task.id;
        let attempts = self.progress.record_failure(id, error.to_string());
        let config::BroadcastConfig { max_retries, timeout_ms, .. } = self.config.get().broadcast;
        let out_of_retries = max_retries > 0 && attempts > max_retries;
        let timed_out = timeout_ms > 0 && waited > Duration::from_millis(timeout_ms);
        if task.begun || task.own || !(out_of_retries || timed_out) {
            return false;
        }
        let proposal = self.leader.propose(AbandonBroadcast { id }).map_ok(|reply| reply.changed);
        let abandoned = self.progress.abandon(id, &error.to_string(), proposal).await.unwrap_or(false);
        if abandoned {
            tracing::warn!(id, attempts, ?waited, reason = %error, "broadcast abandoned before it began");
        }
        abandoned
    }
}

/// Encodes the stored part of an append result. Operators and late callers read it; oversized message ids are omitted.
pub(super) fn encode_checkpoint(result: &ProduceMessageResponseResult) -> Vec<u8> {
    let checkpoint = AckedCheckpoint {
        message_id: result.id.clone(),
        last_confirmed_message_id: result.last_confirmed_id.clone(),
        time_tick: result.timetick,
    };
    if checkpoint.encoded_len() > MAX_CHECKPOINT_BYTES {
        AckedCheckpoint { time_tick: result.timetick, ..AckedCheckpoint::default() }.encode_to_vec()
    } else {
        checkpoint.encode_to_vec()
    }
}
