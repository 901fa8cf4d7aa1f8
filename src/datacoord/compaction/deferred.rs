//! Defers manual compactions whose segments are still being sorted or indexed and would otherwise be skipped. The
//! request is recorded, and the leader proposes its tasks once the segments are ready.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_config::CompactionConfig;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::milvus::ManualCompactionRequest;
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::View;
use roost_state_machine::state::data::task::{DeferCompaction, EndDeferral};

use super::calls::propose_remaining;
use super::policy::manual::{ManualKind, ManualRequest, NodeCapacity};
use crate::context::TermContext;
use crate::limits::TASK_FAILURES_MIN;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay between polls is at least this multiple of the last poll's read time.
const COOLDOWN_FACTOR: u32 = 20;

/// Returns the command to defer a new request, if it must wait. A request with explicit segment ids never waits.
pub(super) fn build_command(
    view: &View<'_>,
    collection_id: i64,
    manual: &ManualRequest,
    settings: &CompactionConfig,
) -> io::Result<Option<DeferCompaction>> {
    let may_wait = manual.kind != ManualKind::L0 && manual.segments.is_empty();
    if !may_wait || !has_pending_segments(view, collection_id, manual, settings, None)? {
        return Ok(None);
    }
    Ok(Some(DeferCompaction {
        collection_id,
        partition_id: manual.partition_id,
        vchannel: manual.vchannel.clone(),
        target_mib: if let ManualKind::Merge(mib) = manual.kind { mib } else { 0 },
        is_clustering: manual.kind == ManualKind::Cluster,
        segment_bytes_max: manual.capacity.segment_bytes,
        query_nodes: manual.capacity.query_nodes,
    }))
}

/// Returns the id of an identical request that is still deferred, unless new segments have appeared since. A second
/// request would only rewrite the output of the first.
pub(super) fn find_duplicate(view: &View<'_>, command: &DeferCompaction) -> io::Result<Option<i64>> {
    let is_equal = |other: &store::DeferredCompaction| {
        (other.partition_id, &other.vchannel, other.target_mib, other.is_clustering)
            == (command.partition_id, &command.vchannel, command.target_mib, command.is_clustering)
    };
    let mut requests = view.tasks().collection_compactions(command.collection_id)?.into_iter();
    let Some(last) = requests.rfind(|row| row.deferred.as_ref().is_some_and(is_equal)) else { return Ok(None) };
    for vchannel in view.collection_by_id(command.collection_id)?.unwrap_or_default().vchannels {
        let flushed = view.segments().by_channel_state(&vchannel, SegmentState::Flushed)?;
        if flushed.iter().any(|row| row.level() != SegmentLevel::L0 && !is_older(row, last.id)) {
            return Ok(None);
        }
    }
    Ok(Some(last.id))
}

/// Whether the segment, or a segment it was compacted from, predates the request. Both ids come from one counter.
fn is_older(row: &store::Segment, request_id: i64) -> bool {
    row.id < request_id || row.compaction_from.iter().any(|id| *id < request_id)
}

fn to_request(deferred: &store::DeferredCompaction) -> ManualRequest {
    let request = ManualCompactionRequest {
        partition_id: deferred.partition_id,
        channel: deferred.vchannel.clone(),
        target_size: deferred.target_mib,
        major_compaction: deferred.is_clustering,
        ..ManualCompactionRequest::default()
    };
    let capacity = NodeCapacity { segment_bytes: deferred.segment_bytes_max, query_nodes: deferred.query_nodes };
    ManualRequest { capacity, ..ManualRequest::from_proto(&request) }
}

/// Whether a task still holds a segment that the request needs. An already deferred request (`deferred_id`) waits only
/// for older segments and their direct successors, so steady writes cannot starve it. It also waits for merges that
/// have picked up those segments in the meantime, but never for a task that keeps failing.
fn has_pending_segments(
    view: &View<'_>,
    collection_id: i64,
    manual: &ManualRequest,
    settings: &CompactionConfig,
    deferred_id: Option<i64>,
) -> io::Result<bool> {
    let tasks = view.tasks();
    let coverage = tasks.coverage(collection_id)?;
    let needs_indexes = manual.kind == ManualKind::Rewrite;
    let vchannels = view.collection_by_id(collection_id)?.unwrap_or_default().vchannels;
    for vchannel in vchannels.iter().filter(|name| manual.vchannel.is_empty() || manual.vchannel == **name) {
        for row in view.segments().by_channel_state(vchannel, SegmentState::Flushed)? {
            let is_selected = (manual.partition_id <= 0 || manual.partition_id == row.partition_id)
                && (row.level() != SegmentLevel::L0 && !row.importing)
                && deferred_id.is_none_or(|request| is_older(&row, request));
            if !is_selected {
                continue;
            }
            let is_being_rewritten = match deferred_id {
                Some(_) => tasks.is_compacting(row.id)?,
                None => !row.sorted && tasks.has_task(row.id, TaskKind::Sort)?,
            };
            let lacks_index = needs_indexes && settings.only_indexed && !coverage.covers(&row)?;
            if (is_being_rewritten && !keeps_failing(view, &row)?) || (lacks_index && is_being_indexed(view, row.id)?) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether a sort or compaction of the segment keeps failing. Ignores failure records whose task no longer exists.
fn keeps_failing(view: &View<'_>, segment: &store::Segment) -> io::Result<bool> {
    for failure in view.tasks().segment_failures(segment)? {
        let is_rewrite = !matches!(failure.kind(), TaskKind::Text | TaskKind::Json);
        if is_rewrite && failure.count >= TASK_FAILURES_MIN && view.tasks().has_task(segment.id, failure.kind())? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_being_indexed(view: &View<'_>, segment_id: i64) -> io::Result<bool> {
    for index in view.tasks().indexes(segment_id)? {
        if let Some(task) = view.tasks().task(index.build_id)?
            && view.tasks().task_failure(&task)?.is_none_or(|failure| failure.count < TASK_FAILURES_MIN)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The deferred compactions that the leader is tracking.
#[derive(Default)]
struct DeferredQueue {
    ids: BTreeSet<i64>,
    /// The highest manual compaction id read so far.
    last_seen_id: i64,
}

pub(super) async fn run(ctx: &TermContext) {
    let mut queue = DeferredQueue::default();
    loop {
        let started = Instant::now();
        let delay = match queue.poll(ctx).await {
            Ok(read_time) => POLL_INTERVAL.max(read_time.saturating_mul(COOLDOWN_FACTOR)),
            Err(error) => {
                tracing::warn!(%error, "could not continue a user's compaction; retrying");
                crate::limits::TASK_RETRY_DELAY.max(started.elapsed())
            }
        };
        tokio::time::sleep(delay).await;
    }
}

impl DeferredQueue {
    /// Proposes the tasks of the requests that are ready. Returns the time spent on the readiness checks.
    async fn poll(&mut self, ctx: &TermContext) -> Result<Duration, CallError> {
        let new_rows = ctx.leader.view()?.tasks().compactions_after(self.last_seen_id)?;
        self.last_seen_id = new_rows.last().map_or(self.last_seen_id, |row| row.id);
        self.ids.extend(new_rows.iter().filter(|row| row.deferred.is_some()).map(|row| row.id));
        let settings = ctx.config.get().compaction;
        let mut read_time = Duration::ZERO;
        for id in self.ids.clone() {
            let read = move |view: &View<'_>| {
                let started = Instant::now();
                Ok((request_if_ready(view, id, &settings)?, started.elapsed()))
            };
            let (request, elapsed) = ctx.leader.read(read).await?;
            read_time += elapsed;
            let Some((collection_id, manual)) = request else { continue };
            match propose_remaining(&ctx.leader, &ctx.config.get(), collection_id, id, manual).await {
                Err(CallError::Rejected(reason)) => {
                    tracing::warn!(id, %reason, "a user's compaction is no longer possible")
                }
                outcome => outcome?,
            }
            ctx.leader.propose(EndDeferral { id }).await?;
            self.ids.remove(&id);
        }
        Ok(read_time)
    }
}

/// Returns the collection id and the request of a deferred compaction, or `None` if it must keep waiting.
fn request_if_ready(view: &View<'_>, id: i64, settings: &CompactionConfig) -> io::Result<Option<(i64, ManualRequest)>> {
    let store::Compaction { collection_id, plans, deferred, .. } = view.tasks().compaction(id)?.unwrap_or_default();
    // Exclude the request's own output, which is newer than its first task (possibly from a previous leader).
    let id_limit = plans.first().map_or(view.next_id()?, |plan| plan.task_id);
    let manual = ManualRequest { id_limit, ..to_request(&deferred.unwrap_or_default()) };
    let must_wait = plans.is_empty() && has_pending_segments(view, collection_id, &manual, settings, Some(id))?;
    Ok((!must_wait).then_some((collection_id, manual)))
}
