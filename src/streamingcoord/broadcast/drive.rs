//! Executes one broadcast that has its turn. It connects to the nodes of all vchannels, commits that the broadcast
//! begins, appends the message and commits the acknowledgements. The last acknowledgement finishes the broadcast. After
//! a failure it continues from the committed state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryFutureExt, stream};
use prost::Message as _;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::config::{self, LiveConfig};
use roost_core::pb::messages::MessageType;
use roost_core::pb::store;
use roost_core::pb::streaming::{AckedCheckpoint, ProduceMessageResponseResult};
use roost_core::process::backoff::Backoff;
use roost_core::state::broadcast::{Acked, message};
use roost_core::state::limits::MAX_CHECKPOINT_BYTES;
use roost_core::state::{BroadcastCommand, BroadcastReply, Command, Reply};
use roost_raft::mutation;
use tokio::sync::{Notify, Semaphore};

use super::metrics::BroadcastMetrics;
use super::producers::Producers;
use super::progress::BroadcastProgress;
use super::{producer, time_tick};
use crate::limits;

/// Acknowledgements in one log entry: each has up to 5 KiB.
const CHECKPOINTS_AT_ONCE: usize = 256;
/// How often an unanswered append looks whether the node has acknowledged its message.
const ACKNOWLEDGED_LOOK: Duration = Duration::from_secs(1);

/// A round counts towards the limit only for this time. Those for a WAL that does not answer would stop all others.
const ROUND_COUNTED: Duration = Duration::from_secs(1);

/// Resources that all broadcasts of one leader term share.
pub(super) struct Shared {
    pub(super) leader: Leader,
    pub(super) producers: Producers,
    pub(super) board: Arc<BroadcastProgress>,
    pub(super) metrics: Arc<BroadcastMetrics>,
    pub(super) config: LiveConfig,
    /// Limits the broadcasts that append at the same time.
    pub(super) rounds: Semaphore,
    /// Limits the bytes of copies in flight.
    pub(super) bytes: Semaphore,
}

/// Why a round did not finish the broadcast.
#[derive(Debug, thiserror::Error)]
pub(super) enum Stopped {
    #[error(transparent)]
    Append(#[from] producer::Error),
    #[error(transparent)]
    Log(#[from] CallError),
    #[error("an earlier broadcast is not finished yet")]
    NotItsTurn,
    #[error("its messages are not consumed yet")]
    NotConsumed,
}

/// Returns when the broadcast is finished or abandoned. `wake` signals a change that may allow progress.
pub(super) async fn drive(shared: Arc<Shared>, id: i64, wake: Arc<Notify>) {
    let mut backoff = Backoff::new(limits::BROADCAST_RETRY_MIN, limits::BROADCAST_RETRY_MAX);
    let since = Instant::now();
    loop {
        let stopped = match shared.pending(id) {
            Ok(None) => {
                // A node sent the last acknowledgement, unless the broadcast was abandoned.
                if shared.is_remembered(id) {
                    shared.metrics.finished(since.elapsed());
                }
                return;
            }
            Ok(Some((task, carried))) => {
                match shared.in_turn(shared.round(&task, &carried)).await {
                    Ok(()) => {
                        shared.metrics.finished(since.elapsed());
                        return;
                    }
                    Err(Stopped::NotConsumed) => {
                        // This is not a failure: the next acknowledgement wakes this task.
                        backoff.slow_down();
                        Stopped::NotConsumed
                    }
                    Err(stopped) => {
                        if shared.abandon_if_stuck(&task, &stopped, since.elapsed()).await {
                            return;
                        }
                        stopped
                    }
                }
            }
            Err(error) => Stopped::Append(error.into()),
        };
        tracing::debug!(id, why = %stopped, "broadcast not finished yet; retrying");
        pause(&mut backoff, &wake).await;
    }
}

/// Waits until the next attempt.
pub(super) async fn pause(backoff: &mut Backoff, wake: &Notify) {
    tokio::select! {
        () = tokio::time::sleep(backoff.pause()) => {}
        () = wake.notified() => tokio::time::sleep(limits::BROADCAST_RETRY_MIN).await,
    }
}

impl Shared {
    pub(super) fn pending(&self, id: i64) -> std::io::Result<Option<(store::BroadcastTask, store::BroadcastMessage)>> {
        let view = self.leader.view()?;
        let broadcasts = view.broadcasts();
        let Some(task) = broadcasts.task(id)?.filter(store::BroadcastTask::is_pending) else { return Ok(None) };
        Ok(broadcasts.message(id)?.map(|carried| (task, carried)))
    }

    /// Returns when nodes have acknowledged the broadcast. If they got only one copy, no answer to it is needed.
    pub(super) async fn acknowledged(&self, id: i64) {
        loop {
            tokio::time::sleep(ACKNOWLEDGED_LOOK).await;
            if self.pending(id).is_ok_and(|found| found.is_none()) {
                return;
            }
        }
    }

    async fn in_turn<T>(&self, round: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let permit = self.rounds.acquire().await;
        let mut round = std::pin::pin!(round);
        if let Ok(outcome) = tokio::time::timeout(ROUND_COUNTED, &mut round).await {
            return outcome;
        }
        drop(permit);
        round.await
    }

    fn is_remembered(&self, id: i64) -> bool {
        let view = self.leader.view();
        view.and_then(|view| view.broadcasts().task(id)).is_ok_and(|task| task.is_some())
    }

    async fn round(&self, task: &store::BroadcastTask, carried: &store::BroadcastMessage) -> Result<(), Stopped> {
        let id = task.id;
        // A message that waits to be consumed is not appended again by this leader.
        let is_done = |channel: &store::BroadcastChannel| {
            channel.acked || (task.ack_sync_up && self.board.has(id, &channel.vchannel))
        };
        let open: Vec<&str> =
            task.channels.iter().filter(|channel| !is_done(channel)).map(|channel| channel.vchannel.as_str()).collect();
        if !open.is_empty() {
            if !task.begun {
                self.reach(&open).await?;
                self.begin(id).await?;
            }
            tokio::select! {
                appended = self.append(task, carried, &open) => appended?,
                // A second copy keeps the turn until it is answered, so that it cannot follow a later message.
                () = self.acknowledged(id), if task.own && !task.begun => {}
            }
        }
        // Acknowledgements that arrived after the task was read count too.
        let Some((task, _)) = self.pending(id).map_err(producer::Error::from)? else { return Ok(()) };
        if task.left() > 0 {
            return Err(Stopped::NotConsumed);
        }
        // Acknowledgements of earlier versions do not finish the broadcast.
        self.propose(BroadcastCommand::Finish { id }).await?;
        Ok(())
    }

    /// Connects to the node of every vchannel, so that a broadcast reaches either all of them or none.
    async fn reach(&self, vchannels: &[&str]) -> Result<(), producer::Error> {
        let all: Vec<_> = vchannels.iter().map(|vchannel| self.producers.of(vchannel)).collect();
        let mut opening = stream::iter(all).buffer_unordered(limits::APPENDS_AT_ONCE);
        while let Some(opened) = opening.next().await {
            opened?;
        }
        Ok(())
    }

    async fn begin(&self, id: i64) -> Result<(), Stopped> {
        match self.propose(BroadcastCommand::Begin { ids: vec![id] }).await? {
            BroadcastReply::Begun { ids } if ids.contains(&id) => Ok(()),
            _ => Err(Stopped::NotItsTurn),
        }
    }

    /// An import whose tick is not above the time of a truncation fails, so later messages must have later ticks.
    fn barrier(&self, task: &store::BroadcastTask) -> std::io::Result<Option<(String, String)>> {
        if task.kind() != MessageType::TruncateCollection {
            return Ok(None);
        }
        Ok(self.leader.view()?.collection_by_id(task.subject_id)?.map(|row| time_tick::barrier(row.truncated_ts)))
    }

    /// Appends to these vchannels, and commits the successful appends even if others failed.
    async fn append(
        &self,
        task: &store::BroadcastTask,
        carried: &store::BroadcastMessage,
        vchannels: &[&str],
    ) -> Result<(), Stopped> {
        let original = message::Original::new(task, carried);
        let share = original.copy_bytes().clamp(1, limits::BROADCAST_COPY_BYTES_AT_ONCE);
        let share = u32::try_from(share).unwrap_or(u32::MAX);
        let barrier = self.barrier(task).map_err(CallError::from)?;
        let one = |vchannel: String| {
            let (original, barrier) = (&original, barrier.clone());
            async move {
                // The semaphore is never closed.
                let _room = self.bytes.acquire_many(share).await;
                let started = Instant::now();
                let mut copy = original.copy_for(&vchannel);
                copy.properties.extend(barrier);
                let outcome = self.producers.append(&vchannel, copy).await;
                self.metrics.appended(outcome.is_ok(), started.elapsed());
                (vchannel, outcome)
            }
        };
        let forgotten = usize::from(mutation::active("acknowledge-unreached") && vchannels.len() > 1);
        let (forgotten, vchannels) = vchannels.split_at(forgotten);
        let all: Vec<_> = vchannels.iter().map(|vchannel| one(vchannel.to_string())).collect();
        let outcomes: Vec<_> = stream::iter(all).buffer_unordered(limits::APPENDS_AT_ONCE).collect().await;
        let mut checkpoints: Vec<_> = forgotten.iter().map(|vchannel| (vchannel.to_string(), Vec::new())).collect();
        let mut failed = None;
        for (vchannel, outcome) in outcomes {
            match outcome {
                Ok(result) => {
                    checkpoints.push((vchannel.clone(), checkpoint(&result)));
                    self.board.appended(task.id, &vchannel, result);
                }
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        if !task.ack_sync_up {
            for checkpoints in checkpoints.chunks(CHECKPOINTS_AT_ONCE) {
                let acked = Acked { id: task.id, checkpoints: checkpoints.to_vec(), finish: true };
                self.propose(BroadcastCommand::Acked(acked)).await?;
            }
        }
        failed.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Abandons a caller's broadcast that has not begun, if it exceeds a configured limit.
    async fn abandon_if_stuck(&self, task: &store::BroadcastTask, stopped: &Stopped, waited: Duration) -> bool {
        let id = task.id;
        let attempts = self.board.failed(id, stopped.to_string());
        let config::Broadcast { max_retries, timeout_ms, .. } = self.config.get().broadcast;
        let too_often = max_retries > 0 && attempts > max_retries;
        let too_long = timeout_ms > 0 && waited > Duration::from_millis(timeout_ms);
        if task.begun || task.own || !(too_often || too_long) {
            return false;
        }
        let proposal = self.propose(BroadcastCommand::Abandon { id });
        let proposal = proposal.map_ok(|reply| matches!(reply, BroadcastReply::Abandoned { changed: true }));
        let abandoned = self.board.abandon(id, &stopped.to_string(), proposal).await.unwrap_or(false);
        if abandoned {
            tracing::warn!(id, attempts, ?waited, why = %stopped, "broadcast abandoned before it began");
        }
        abandoned
    }

    pub(super) async fn propose(&self, command: BroadcastCommand) -> Result<BroadcastReply, CallError> {
        match self.leader.propose(Command::Broadcast(command)).await? {
            Reply::Broadcast(reply) => Ok(reply),
            other => {
                tracing::error!(?other, "unexpected reply to a broadcast command");
                let detail = "unexpected reply of the state machine".into();
                Err(roost_core::error::Rejection::Internal { detail }.into())
            }
        }
    }
}

/// Encodes what is stored of a node's answer. Operators and late callers read it, so message ids that are too long are
/// left out.
pub(super) fn checkpoint(result: &ProduceMessageResponseResult) -> Vec<u8> {
    let checkpoint = AckedCheckpoint {
        message_id: result.id.clone(),
        last_confirmed_message_id: result.last_confirmed_id.clone(),
        time_tick: result.timetick,
    };
    match checkpoint.encoded_len() > MAX_CHECKPOINT_BYTES {
        true => AckedCheckpoint { time_tick: result.timetick, ..AckedCheckpoint::default() }.encode_to_vec(),
        false => checkpoint.encode_to_vec(),
    }
}
