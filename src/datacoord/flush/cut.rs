//! Flushes a collection for a drop, a snapshot or a backup, and waits until the files have all its earlier writes.
//!
//! A streaming node appends the flush message while no other write of the vchannel runs. When its flusher reads the
//! message, it seals every segment and saves every buffer of deletes. So the message's time tick is a *cut*: each
//! segment that the node writes, and each upsert, lies wholly on one side of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, slice};

use futures::future::try_join_all;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::tso::TsoAllocator;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::streaming::broadcast::message::to_pchannel;
use roost_streamingcoord::broadcast::{AppendError, WalAppender};

use super::{are_flushed, manual_flush, sealed_segments};
use crate::DataCoord;

/// A flush takes milliseconds without rows, and seconds with them.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The time tick of the flush in each vchannel. Every write that was acknowledged before the flush began is older.
pub type Cut = BTreeMap<String, u64>;

#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// The node does not know the collection, or its WAL has the collection's drop.
    #[error("the WAL refuses the flush: {0}")]
    Refused(String),
    #[error("the flush has not reached the WAL: {0}")]
    NotAppended(String),
    #[error("the streaming node has not saved the writes of vchannel {0}")]
    NotSaved(String),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl From<io::Error> for FlushError {
    fn from(error: io::Error) -> Self {
        FlushError::Call(error.into())
    }
}

/// Flushes collections during one leader term. Concurrent flushes share its streams to the nodes.
pub struct Flusher {
    leader: Leader,
    oracle: Arc<TsoAllocator>,
    appender: WalAppender,
}

impl DataCoord {
    pub fn flusher(&self, leader: &Leader) -> Flusher {
        Flusher { leader: leader.clone(), oracle: self.oracle.clone(), appender: self.wal.appender(leader) }
    }
}

impl Flusher {
    /// Returns when the checkpoints of all the collection's vchannels have reached the cut, and fails at `deadline`.
    /// It also waits that long for a collection that is erased meanwhile.
    pub async fn flush(&self, collection: &store::Collection, deadline: Instant) -> Result<Cut, FlushError> {
        self.wait_for_earlier_messages(collection, deadline).await?;
        let ts = self.oracle.allocate(1, deadline).await.map_err(CallError::from)?;
        let flushes =
            collection.vchannels.iter().map(|vchannel| self.flush_shard(collection.id, vchannel, ts, deadline));
        let time_ticks = try_join_all(flushes).await?;
        Ok(collection.vchannels.iter().cloned().zip(time_ticks).collect())
    }

    /// A node refuses the flush of a collection whose creation it lacks, and a truncation belongs before the cut.
    async fn wait_for_earlier_messages(&self, row: &store::Collection, deadline: Instant) -> Result<(), FlushError> {
        let newest = self.leader.view()?.broadcasts().undelivered(row.id)?.pop().map(|task| task.id);
        let are_delivered = |view: &View<'_>| {
            let oldest = view.broadcasts().undelivered(row.id)?.first().map(|task| task.id);
            let mut is_ready = oldest.is_none() || oldest > newest;
            for vchannel in &row.vchannels {
                is_ready &= view.segments().checkpoint(vchannel)?.is_some();
            }
            Ok(is_ready.then_some(()))
        };
        let timed_out =
            || FlushError::NotAppended("the collection's earlier messages wait for a streaming node".into());
        self.poll(deadline, are_delivered).await?.ok_or_else(timed_out)
    }

    async fn flush_shard(&self, id: i64, vchannel: &String, ts: u64, deadline: Instant) -> Result<u64, FlushError> {
        let message = manual_flush(id, vchannel, ts);
        let read_term = |view: &View<'_>| view.pchannel(to_pchannel(vchannel)).map(|row| row.map(|row| row.term));
        loop {
            let append = tokio::time::timeout_at(deadline.into(), self.appender.append(vchannel, &message, deadline));
            let result = match append.await {
                Ok(Ok(result)) => result,
                Ok(Err(AppendError::Refused(reason))) => return Err(FlushError::Refused(reason)),
                Ok(Err(AppendError::TimedOut(reason))) => return Err(FlushError::NotAppended(reason)),
                Err(_) => return Err(FlushError::NotAppended(format!("no response for vchannel {vchannel}"))),
            };
            let term = read_term(&self.leader.view()?)?;
            let sealed = sealed_segments(&result);
            let outcome = |view: &View<'_>| {
                let is_saved = are_flushed(view, slice::from_ref(vchannel), &sealed, result.timetick)?;
                Ok((is_saved || read_term(view)? != term).then_some(is_saved))
            };
            match self.poll(deadline, outcome).await? {
                Some(true) => return Ok(result.timetick),
                // A node that replays the message ignores it if one of its segments was saved already.
                Some(false) => {}
                None => return Err(FlushError::NotSaved(vchannel.clone())),
            }
        }
    }

    /// Returns the first value that `read` finds, or `None` at the deadline.
    async fn poll<T>(
        &self,
        deadline: Instant,
        read: impl Fn(&View<'_>) -> io::Result<Option<T>>,
    ) -> io::Result<Option<T>> {
        let mut backoff = Backoff::new(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        loop {
            let value = read(&self.leader.view()?)?;
            if value.is_some() || Instant::now() >= deadline {
                return Ok(value);
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}
