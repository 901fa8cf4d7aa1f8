//! Sends notices: broadcasts that go only to the control channel. All queued notices are pipelined in order, so that
//! they share one WAL sync, which takes 0.2 s on object storage.

use std::io;
use std::time::Instant;

use futures::future::join_all;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::messages::Message;
use roost_state_machine::pb::store::BroadcastTask;
use roost_state_machine::state::streaming::broadcast::BeginBroadcasts;
use roost_state_machine::state::streaming::broadcast::{AckBroadcast, message};
use tokio::sync::Notify;

use super::drive::{AttemptError, BroadcastContext, encode_checkpoint, wait_for_retry};
use super::producer::{self, PendingAppend, Producer};
use crate::limits;

/// A pending notice and the message to append for it.
struct Notice {
    task: BroadcastTask,
    vchannel: String,
    message: Message,
}

/// The result of one attempt to send a batch of notices.
pub(super) struct NoticeBatchResult {
    /// The size of the batch, and the notices in it that are still pending.
    pub(super) count: usize,
    pub(super) remaining: Vec<i64>,
    pub(super) backoff: Backoff,
}

/// Makes one attempt, and backs off if nothing was delivered. Newer notices join the next batch, so a notice that the
/// WAL rejects does not block them. `wake` signals an assignment change.
pub(super) async fn deliver(
    ctx: &BroadcastContext,
    ids: &[i64],
    mut backoff: Backoff,
    wake: &Notify,
) -> NoticeBatchResult {
    let outcome = send_batch(ctx, ids).await;
    let is_pending = |id: &i64| !ctx.get_pending(*id).is_ok_and(|task| task.is_none());
    let (remaining, finished): (Vec<i64>, Vec<i64>) = ids.iter().copied().partition(is_pending);
    for id in finished.iter().filter(|id| ctx.progress.failures(**id).attempts > 0) {
        ctx.progress.mark_finished(*id);
    }
    if let (Err(error), Some(first)) = (outcome, remaining.first()) {
        tracing::debug!(first, reason = %error, "notices not delivered yet; retrying");
        ctx.progress.record_failure(*first, error.to_string());
    }
    if finished.is_empty() {
        wait_for_retry(&mut backoff, wake).await
    } else {
        backoff.reset()
    }
    NoticeBatchResult { count: ids.len(), remaining, backoff }
}

/// Loads the pending notices among `ids`, in order, up to the limit on bytes in flight.
fn load_batch(ctx: &BroadcastContext, ids: &[i64]) -> io::Result<Vec<Notice>> {
    let mut notices = Vec::new();
    let mut bytes = 0;
    for id in ids {
        let Some((task, payload)) = ctx.get_pending(*id)? else { continue };
        let vchannel = task.channels.first().map(|channel| channel.vchannel.clone()).unwrap_or_default();
        let template = message::MessageTemplate::new(&task, &payload);
        bytes += template.copy_size();
        notices.push(Notice { message: template.copy_for(&vchannel), vchannel, task });
        if bytes >= limits::IN_FLIGHT_BYTES_MAX {
            break;
        }
    }
    Ok(notices)
}

async fn send_batch(ctx: &BroadcastContext, ids: &[i64]) -> Result<(), AttemptError> {
    let batch_start = Instant::now();
    let mut notices = load_batch(ctx, ids).map_err(producer::ProduceError::from)?;
    let Some(control) = notices.first().map(|notice| notice.vchannel.clone()) else { return Ok(()) };
    // Connect before committing `Begin`, because a notice that has begun can no longer be replaced by a newer one.
    ctx.producers.get(&control).await?;
    let ids = notices.iter().map(|notice| notice.task.id).collect();
    let begun = ctx.leader.propose(BeginBroadcasts { ids }).await?.ids;
    notices.retain(|notice| begun.contains(&notice.task.id));
    let producer = ctx.producers.get_as_leader(&control).await?;
    let mut in_flight = Vec::new();
    for Notice { task, vchannel, message: copy } in notices {
        let append = producer.send(copy).await?;
        in_flight.push(commit_ack(ctx, &producer, task.id, vchannel, append, batch_start));
    }
    join_all(in_flight).await.into_iter().collect()
}

/// Waits for the append response and commits it as an ack. Concurrent proposals share one Raft entry.
async fn commit_ack(
    ctx: &BroadcastContext,
    producer: &Producer,
    id: i64,
    vchannel: String,
    append: PendingAppend,
    batch_start: Instant,
) -> Result<(), AttemptError> {
    let started = Instant::now();
    let result = tokio::select! {
        result = producer.recv(append) => result,
        () = ctx.wait_for_ack(id) => return Ok(()),
    };
    ctx.metrics.record_append(result.is_ok(), started.elapsed());
    let checkpoints = vec![(vchannel, encode_checkpoint(&result?))];
    ctx.leader.propose(AckBroadcast { id, checkpoints, finish: true }).await?;
    ctx.metrics.record_finished(batch_start.elapsed());
    Ok(())
}
