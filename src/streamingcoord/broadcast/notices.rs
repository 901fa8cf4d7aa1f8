//! Sends notices, the messages that go only to the control channel. All that wait are sent together and in order, so
//! they share one sync of the log. On an object store that takes 0.2 s.

use std::io;
use std::time::Instant;

use futures::future::join_all;
use roost_core::pb::messages::Message;
use roost_core::pb::store::BroadcastTask;
use roost_core::process::backoff::Backoff;
use roost_core::state::broadcast::{Acked, message};
use roost_core::state::{BroadcastCommand, BroadcastReply};
use tokio::sync::Notify;

use super::drive::{Shared, Stopped, checkpoint, pause};
use super::producer::{self, Producer, SentAppend};
use crate::limits;

/// A pending notice with its only copy.
struct Notice {
    task: BroadcastTask,
    vchannel: String,
    copy: Message,
}

/// A round of notices that has ended.
pub(super) struct NoticeRound {
    /// How many notices it was given, and those of them that are still pending.
    pub(super) count: usize,
    pub(super) left: Vec<i64>,
    pub(super) backoff: Backoff,
}

/// Makes one attempt, and pauses if it has delivered nothing. Newer notices join the next round, so one that the log
/// refuses does not stop them. `wake` signals a change of assignments.
pub(super) async fn deliver(shared: &Shared, ids: &[i64], mut backoff: Backoff, wake: &Notify) -> NoticeRound {
    let outcome = round(shared, ids).await;
    let is_pending = |id: &i64| !shared.pending(*id).is_ok_and(|found| found.is_none());
    let (left, ended): (Vec<i64>, Vec<i64>) = ids.iter().copied().partition(is_pending);
    ended.iter().filter(|id| shared.board.trouble(**id).0 > 0).for_each(|id| shared.board.ended(*id));
    if let (Err(stopped), Some(first)) = (outcome, left.first()) {
        tracing::debug!(first, why = %stopped, "notices not delivered yet; retrying");
        shared.board.failed(*first, stopped.to_string());
    }
    match ended.is_empty() {
        true => pause(&mut backoff, wake).await,
        false => backoff.reset(),
    }
    NoticeRound { count: ids.len(), left, backoff }
}

/// Returns the first of these notices that are pending, as many as may be in flight.
fn pending(shared: &Shared, ids: &[i64]) -> io::Result<Vec<Notice>> {
    let mut notices = Vec::new();
    let mut bytes = 0;
    for id in ids {
        let Some((task, carried)) = shared.pending(*id)? else { continue };
        let vchannel = task.channels.first().map(|channel| channel.vchannel.clone()).unwrap_or_default();
        let original = message::Original::new(&task, &carried);
        bytes += original.copy_bytes();
        notices.push(Notice { copy: original.copy_for(&vchannel), vchannel, task });
        if bytes >= limits::BROADCAST_COPY_BYTES_AT_ONCE {
            break;
        }
    }
    Ok(notices)
}

async fn round(shared: &Shared, ids: &[i64]) -> Result<(), Stopped> {
    let since = Instant::now();
    let mut notices = pending(shared, ids).map_err(producer::Error::from)?;
    let Some(control) = notices.first().map(|notice| notice.vchannel.clone()) else { return Ok(()) };
    // Only a notice that has not begun can be replaced by a newer one.
    shared.producers.of(&control).await?;
    let ids = notices.iter().map(|notice| notice.task.id).collect();
    let BroadcastReply::Begun { ids: begun } = shared.propose(BroadcastCommand::Begin { ids }).await? else {
        return Err(Stopped::NotItsTurn);
    };
    notices.retain(|notice| begun.contains(&notice.task.id));
    let producer = shared.producers.confirmed(&control).await?;
    let mut in_flight = Vec::new();
    for Notice { task, vchannel, copy } in notices {
        let sent = producer.send(copy).await?;
        in_flight.push(finish(shared, &producer, task.id, vchannel, sent, since));
    }
    join_all(in_flight).await.into_iter().collect()
}

/// Commits the node's answer. Concurrent proposals share an entry of the log.
async fn finish(
    shared: &Shared,
    producer: &Producer,
    id: i64,
    vchannel: String,
    sent: SentAppend,
    since: Instant,
) -> Result<(), Stopped> {
    let started = Instant::now();
    let answer = tokio::select! {
        answer = producer.answer(sent) => answer,
        () = shared.acknowledged(id) => return Ok(()),
    };
    shared.metrics.appended(answer.is_ok(), started.elapsed());
    let checkpoints = vec![(vchannel, checkpoint(&answer?))];
    shared.propose(BroadcastCommand::Acked(Acked { id, checkpoints, finish: true })).await?;
    shared.metrics.finished(since.elapsed());
    Ok(())
}
