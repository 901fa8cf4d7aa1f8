//! Compactions of users whose segments are still being sorted or indexed. Those would be left out, so the request is
//! recorded, and the leader orders its tasks when they are ready.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::config::Compaction;
use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::milvus::ManualCompactionRequest;
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::task::{DEFERRED_SINCE, DeferCompaction};
use roost_core::state::{TaskCommand, View};

use super::calls::order_rest;
use super::policy::manual::{Effect, ManualRequest, Room};
use crate::limits::TASK_FAILURES_MIN;
use crate::shared::Shared;

const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// The leader pauses for at least this multiple of the time that a look took.
const REST_FACTOR: u32 = 20;

/// Returns the command that defers a new request, if it must wait. One that names its segments never does.
pub(super) fn deferral(
    view: &View<'_>,
    collection_id: i64,
    wanted: &ManualRequest,
    settings: &Compaction,
) -> io::Result<Option<DeferCompaction>> {
    let may_wait =
        wanted.effect != Effect::Deletes && wanted.segments.is_empty() && view.apply_version()? >= DEFERRED_SINCE;
    if !may_wait || !awaits_segments(view, collection_id, wanted, settings, None)? {
        return Ok(None);
    }
    Ok(Some(DeferCompaction {
        collection_id,
        partition_id: wanted.partition_id,
        vchannel: wanted.vchannel.clone(),
        target_mib: if let Effect::Merge(mib) = wanted.effect { mib } else { 0 },
        is_clustering: wanted.effect == Effect::Cluster,
        segment_bytes_max: wanted.room.bytes,
        query_nodes: wanted.room.nodes,
    }))
}

/// Returns an equal request that still waits, unless segments have appeared since. A second one would only rewrite its
/// results.
pub(super) fn equal(view: &View<'_>, command: &DeferCompaction) -> io::Result<Option<i64>> {
    let is_equal = |one: &store::DeferredCompaction| {
        (one.partition_id, &one.vchannel, one.target_mib, one.is_clustering)
            == (command.partition_id, &command.vchannel, command.target_mib, command.is_clustering)
    };
    let mut all = view.tasks().compactions_of_collection(command.collection_id)?.into_iter();
    let Some(last) = all.rfind(|row| row.deferred.as_ref().is_some_and(is_equal)) else { return Ok(None) };
    for vchannel in view.collection_by_id(command.collection_id)?.unwrap_or_default().vchannels {
        let flushed = view.segments().of_channel_in(&vchannel, SegmentState::Flushed)?;
        if flushed.iter().any(|row| row.level() != SegmentLevel::L0 && !is_older(row, last.id)) {
            return Ok(None);
        }
    }
    Ok(Some(last.id))
}

/// Whether a segment is older than a request, or was made from such a one.
fn is_older(row: &store::Segment, request: i64) -> bool {
    row.id < request || row.compaction_from.iter().any(|id| *id < request)
}

fn request_of(deferred: &store::DeferredCompaction) -> ManualRequest {
    let request = ManualCompactionRequest {
        partition_id: deferred.partition_id,
        channel: deferred.vchannel.clone(),
        target_size: deferred.target_mib,
        major_compaction: deferred.is_clustering,
        ..ManualCompactionRequest::default()
    };
    let room = Room { bytes: deferred.segment_bytes_max, nodes: deferred.query_nodes };
    ManualRequest { room, ..ManualRequest::of(&request) }
}

/// Whether a task keeps the request from a segment. A deferred request, with its id in `since`, waits only for older
/// segments and their direct successors, so steady writes cannot delay it for ever. It also waits for the merges that
/// have taken them meanwhile, but for no task that keeps failing.
fn awaits_segments(
    view: &View<'_>,
    collection_id: i64,
    wanted: &ManualRequest,
    settings: &Compaction,
    since: Option<i64>,
) -> io::Result<bool> {
    let tasks = view.tasks();
    let (covered, needs_indexes) = (tasks.covered(collection_id)?, wanted.effect == Effect::Rewrite);
    let vchannels = view.collection_by_id(collection_id)?.unwrap_or_default().vchannels;
    for vchannel in vchannels.iter().filter(|name| wanted.vchannel.is_empty() || wanted.vchannel == **name) {
        for row in view.segments().of_channel_in(vchannel, SegmentState::Flushed)? {
            let is_meant = (wanted.partition_id <= 0 || wanted.partition_id == row.partition_id)
                && (row.level() != SegmentLevel::L0 && !row.importing)
                && since.is_none_or(|request| is_older(&row, request));
            if !is_meant {
                continue;
            }
            let is_replaced = match since {
                Some(_) => tasks.is_compacting(row.id)?,
                None => !row.sorted && tasks.has_task(row.id, TaskKind::Sort)?,
            };
            let lacks_index = needs_indexes && settings.only_indexed && !covered.has(&row)?;
            if (is_replaced && !keeps_failing(view, &row)?) || (lacks_index && is_being_indexed(view, row.id)?) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Failures outlive their tasks, so only those of a kind that has the segment now count.
fn keeps_failing(view: &View<'_>, segment: &store::Segment) -> io::Result<bool> {
    for failure in view.tasks().failures_of_segment(segment)? {
        let rewrites = !matches!(failure.kind(), TaskKind::Text | TaskKind::Json);
        if rewrites && failure.count >= TASK_FAILURES_MIN && view.tasks().has_task(segment.id, failure.kind())? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_being_indexed(view: &View<'_>, segment_id: i64) -> io::Result<bool> {
    for index in view.tasks().indexes(segment_id)? {
        if let Some(task) = view.tasks().task(index.build_id)?
            && view.tasks().failure_of_task(&task)?.is_none_or(|failure| failure.count < TASK_FAILURES_MIN)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The deferred compactions that the leader knows.
#[derive(Default)]
struct Deferred {
    ids: BTreeSet<i64>,
    /// The id of the newest compaction that was read.
    last_read: i64,
}

/// Runs until it is cancelled.
pub(super) async fn run(shared: &Shared) {
    let mut deferred = Deferred::default();
    loop {
        let began = Instant::now();
        let pause = match deferred.look(shared).await {
            Ok(read) => LOOK_INTERVAL.max(read.saturating_mul(REST_FACTOR)),
            Err(error) => {
                tracing::warn!(%error, "could not continue a user's compaction; retrying");
                crate::limits::TASKS_RETRY.max(began.elapsed())
            }
        };
        tokio::time::sleep(pause).await;
    }
}

impl Deferred {
    /// Orders the tasks of the requests that are ready. Returns the time of the reads that found that out.
    async fn look(&mut self, shared: &Shared) -> Result<Duration, CallError> {
        let new = shared.leader.view()?.tasks().compactions_after(self.last_read)?;
        self.last_read = new.last().map_or(self.last_read, |row| row.id);
        self.ids.extend(new.iter().filter(|row| row.deferred.is_some()).map(|row| row.id));
        let (settings, mut read) = (shared.config.get().compaction, Duration::ZERO);
        for id in self.ids.clone() {
            let reading = move |view: &View<'_>| {
                let began = Instant::now();
                Ok((ready(view, id, &settings)?, began.elapsed()))
            };
            let (found, took) = shared.leader.read(reading).await?;
            read += took;
            let Some((collection_id, wanted)) = found else { continue };
            match order_rest(&shared.leader, settings, collection_id, id, wanted).await {
                Err(CallError::Rejected(why)) => tracing::warn!(id, %why, "a user's compaction is no longer possible"),
                outcome => outcome?,
            }
            shared.propose(TaskCommand::EndDeferral { id }).await?;
            self.ids.remove(&id);
        }
        Ok(read)
    }
}

/// Returns the collection and the request of a compaction that waits no longer.
fn ready(view: &View<'_>, id: i64, settings: &Compaction) -> io::Result<Option<(i64, ManualRequest)>> {
    let store::Compaction { collection_id, plans, deferred, .. } = view.tasks().compaction(id)?.unwrap_or_default();
    // Its own results are younger than its first task, which an earlier leader may have ordered.
    let below = plans.first().map_or(view.next_id()?, |plan| plan.task_id);
    let wanted = ManualRequest { below, ..request_of(&deferred.unwrap_or_default()) };
    let waits = plans.is_empty() && awaits_segments(view, collection_id, &wanted, settings, Some(id))?;
    Ok((!waits).then_some((collection_id, wanted)))
}
