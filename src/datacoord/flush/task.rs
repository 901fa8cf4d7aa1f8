//! The leader task that flushes dropped collections and collection snapshots. The tables say which ones wait, so a new
//! leader flushes them again.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::raft_node::StateChange;
use roost_milvus::proxies::ProxyRegistry;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::collection::{CloseCollection, closing};
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::collection_snapshot::{CutSnapshot, FailSnapshotJob};
use roost_state_machine::state::streaming::replayed_drop;
use roost_state_machine::state::{Event, View};

use super::{Cut, FlushError, Flusher};
use crate::{DataCoord, limits};

/// A flush is sent again after this time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// A drop gives up after this many flushes that a node has taken and not finished. By then the node would have saved
/// its buffers of its own accord. Time without a node does not count, because the drop would not reach the WAL either.
const DROP_ATTEMPTS: u32 = 15;
/// How long a drop waits for the proxies to forget the collection, so that few writes follow its flush.
const PROXY_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Drop { collection_id: i64 },
    Snapshot { collection_id: i64, id: i64 },
}

pub(crate) struct FlushTask(pub DataCoord);

#[tonic::async_trait]
impl LeaderTask for FlushTask {
    fn name(&self) -> &'static str {
        "flushes"
    }

    async fn run(&self, leader: &Leader) {
        let mut changes = leader.changes();
        let term = Term { leader, flusher: self.0.flusher(leader), proxies: &self.0.proxies };
        let mut running = FuturesUnordered::new();
        let mut started = BTreeSet::new();
        let mut found = find_work(leader, &StateChange::Reset);
        loop {
            let Ok(all) = found.inspect_err(|error| tracing::error!(%error, "could not read what to flush")) else {
                tokio::time::sleep(limits::TASK_RETRY_DELAY).await;
                found = find_work(leader, &StateChange::Reset);
                continue;
            };
            running.extend(all.into_iter().filter(|work| started.insert(*work)).map(|work| term.finish(work)));
            found = tokio::select! {
                change = changes.next() => find_work(leader, &change),
                Some(work) = running.next() => {
                    started.remove(&work);
                    Ok(Vec::new())
                }
            };
        }
    }
}

fn find_work(leader: &Leader, change: &StateChange) -> io::Result<Vec<Work>> {
    let snapshots = |collection_id| {
        let keys = SnapshotView::new(leader.view()?.as_ref()).flushing(collection_id)?;
        io::Result::Ok(keys.into_iter().map(|(collection_id, id)| Work::Snapshot { collection_id, id }))
    };
    let StateChange::Events(events) = change else {
        let drops = closing::collection_ids(leader.view()?.as_ref())?;
        return Ok(drops
            .into_iter()
            .map(|collection_id| Work::Drop { collection_id })
            .chain(snapshots(None)?)
            .collect());
    };
    let mut found = Vec::new();
    for event in events.iter() {
        match *event {
            Event::CollectionDropped { collection_id, .. } => found.push(Work::Drop { collection_id }),
            Event::CollectionSnapshotsChanged { collection_id } => found.extend(snapshots(Some(collection_id))?),
            _ => {}
        }
    }
    Ok(found)
}

struct Term<'t> {
    leader: &'t Leader,
    flusher: Flusher,
    proxies: &'t Arc<ProxyRegistry>,
}

impl Term<'_> {
    /// Repeats the flush for as long as the tables ask for it.
    async fn finish(&self, work: Work) -> Work {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut unsaved = 0;
        loop {
            let result = match self.read_collection(work) {
                Ok(None) => return work,
                Ok(Some(collection)) => self.attempt(work, &collection, &mut unsaved).await,
                Err(error) => Err(error.into()),
            };
            if let Err(error) = result {
                tracing::debug!(?work, %error, "a flush has not ended; retrying");
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Returns `None` once nothing waits for the flush.
    fn read_collection(&self, work: Work) -> io::Result<Option<store::Collection>> {
        let view = self.leader.view()?;
        let (Work::Drop { collection_id } | Work::Snapshot { collection_id, .. }) = work;
        let is_waiting = match work {
            Work::Drop { .. } => closing::held_drop(view.as_ref(), collection_id)?.is_some(),
            Work::Snapshot { id, .. } => SnapshotView::new(view.as_ref()).get(id)?.is_some_and(|row| row.is_flushing()),
        };
        let row = match work {
            _ if !is_waiting => None,
            // The moment of a dropped collection has no vchannels to flush.
            Work::Snapshot { id, .. } if is_moment(&view, id)? => {
                Some(view.collection_by_id(collection_id)?.unwrap_or_default())
            }
            _ => view.collection_in_any_state(collection_id)?,
        };
        Ok(row.map(|row| store::Collection { schema: Vec::new(), ..row }))
    }

    /// `unsaved` counts the flushes that a node has taken and not finished.
    async fn attempt(&self, work: Work, collection: &store::Collection, unsaved: &mut u32) -> Result<(), CallError> {
        if let Work::Snapshot { id, .. } = work
            && is_moment(&self.leader.view()?, id)?
        {
            return self.attempt_moment(id, collection).await;
        }
        if !self.has_owners(collection)? {
            return Ok(());
        }
        if matches!(work, Work::Drop { .. }) {
            self.proxies.wait_and_find_lagging(Instant::now() + PROXY_TIMEOUT).await;
        }
        let result = self.flusher.flush(collection, Instant::now() + ATTEMPT_TIMEOUT).await;
        *unsaved += u32::from(matches!(result, Err(FlushError::NotSaved(_))));
        let is_hopeless = matches!(result, Err(FlushError::Refused(_)))
            || replayed_drop::has_closed_vchannel(self.leader.view()?.as_ref(), collection)?;
        let close = |is_flushed| CloseCollection { collection_id: collection.id, is_flushed };
        match (work, result) {
            (Work::Drop { .. }, Ok(_)) => self.leader.propose(close(true)).await.map(drop),
            (Work::Drop { collection_id }, Err(error)) if is_hopeless || *unsaved >= DROP_ATTEMPTS => {
                tracing::warn!(collection_id, %error, "a dropped collection is closed without its last writes");
                self.leader.propose(close(false)).await.map(drop)
            }
            (Work::Snapshot { id, .. }, Ok(cut)) => self.leader.propose(CutSnapshot { id, cut }).await.map(drop),
            (Work::Snapshot { id, .. }, Err(error)) if is_hopeless => {
                self.leader.propose(FailSnapshotJob { job: id, reason: error.to_string() }).await.map(drop)
            }
            (_, Err(error)) => {
                tracing::info!(?work, %error, "a flush has not ended; retrying");
                Ok(())
            }
        }
    }

    /// The state machine decides by the checkpoints, whatever has become of the flush.
    async fn attempt_moment(&self, id: i64, collection: &store::Collection) -> Result<(), CallError> {
        let has_wal = self.leader.view()?.streaming()?.ever_enabled;
        if has_wal && !self.has_owners(collection)? {
            return Ok(());
        }
        if has_wal && let Err(error) = self.flusher.flush(collection, Instant::now() + ATTEMPT_TIMEOUT).await {
            tracing::info!(snapshot = id, %error, "the flush for a restore has not ended");
        }
        self.leader.propose(CutSnapshot { id, cut: Cut::new() }).await.map(drop)
    }

    /// Thousands of drops may wait for the next streaming node, and should not all poll for it in short intervals.
    fn has_owners(&self, collection: &store::Collection) -> io::Result<bool> {
        super::has_owners(&self.leader.view()?, collection)
    }
}

fn is_moment(view: &View<'_>, id: i64) -> io::Result<bool> {
    Ok(SnapshotView::new(view.as_ref()).get(id)?.is_some_and(|row| row.moment.is_some()))
}
