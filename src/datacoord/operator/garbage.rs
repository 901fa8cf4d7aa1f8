//! Operator API for garbage collection. Also explains why a dropped segment has not been deleted yet. A pause expires,
//! whereas a hold (`held`) lasts until an operator releases it after a dry run (`reviewed`). Files that another cluster
//! wrote (`foreign_*`) and keys that are not valid file names (`odd_*`) are reported instead of deleted.

use std::collections::BTreeSet;
use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{GarbagePause, GarbageRun, ListGarbageRunsResponse};
use roost_config::ObjectStoreConfig;
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::data::{GcCommand, GcControlRequest};
use roost_state_machine::pb::store::{self, GarbageRunState};
use roost_state_machine::state::View;
use roost_state_machine::state::data::garbage::{ActivePause, GarbageView};

use super::page;

const MS_PER_MINUTE: u64 = 60_000;

pub(super) fn list(read: &dyn Read) -> Result<ListGarbageRunsResponse, CallError> {
    let view = GarbageView::new(read);
    let status = view.status()?;
    let pause = |ActivePause { collection_id, ticket, until_ms }| GarbagePause { collection_id, ticket, until_ms };
    Ok(ListGarbageRunsResponse {
        runs: view.runs()?.into_iter().map(to_proto).collect(),
        pauses: view.pauses()?.into_iter().map(pause).collect(),
        held: status.held,
        reviewed: status.reviewed,
    })
}

pub(super) fn describe(read: &dyn Read, id: i64) -> Result<GarbageRun, CallError> {
    let not_found = || Rejection::invalid(format!("garbage collection run {id} does not exist or has expired"));
    Ok(GarbageView::new(read).run(id)?.map(to_proto).ok_or_else(not_found)?)
}

fn to_proto(run: store::GarbageRun) -> GarbageRun {
    let state = match run.state() {
        GarbageRunState::Unspecified | GarbageRunState::Pending => "pending",
        GarbageRunState::Running => "running",
        GarbageRunState::Completed => "completed",
        GarbageRunState::PartiallyFailed => "partially-failed",
    };
    let findings = run.findings.unwrap_or_default();
    GarbageRun {
        id: run.id,
        state: state.to_owned(),
        dry: run.dry,
        scan: run.scan,
        created_ms: run.created_ms,
        started_ms: run.started_ms,
        ended_ms: run.ended_ms,
        files: run.files,
        bytes: run.bytes,
        failed_files: run.failed_files,
        segments: run.segments,
        indexes: run.indexes,
        errors: run.errors,
        examples: run.examples,
        missing_files: findings.missing_files,
        incomplete_collections: findings.incomplete_collections,
        foreign_files: findings.foreign_files,
        foreign_bytes: findings.foreign_bytes,
        foreign_written_ms: findings.foreign_written_ms,
        foreign_examples: findings.foreign_examples,
        odd_keys: run.odd_keys,
        odd_examples: run.odd_examples,
    }
}

/// Builds the GcControl request that a backup tool would send: a pause if `seconds` is set, or else a resume.
pub(super) fn control_request(
    read: &dyn Read,
    database: &str,
    collection: &str,
    ticket: &str,
    seconds: Option<u64>,
) -> Result<GcControlRequest, CallError> {
    let collection_id = match collection {
        "" => 0,
        name => page::collection_id(&View::new(read), database, name)?,
    };
    let param = |key: &str, value: String| KeyValuePair { key: key.to_owned(), value };
    let mut params = vec![param("collection_id", collection_id.to_string()), param("ticket", ticket.to_owned())];
    params.extend(seconds.map(|seconds| param("duration", seconds.to_string())));
    let command = if seconds.is_some() { GcCommand::Pause } else { GcCommand::Resume };
    Ok(GcControlRequest { command: command.into(), params, ..GcControlRequest::default() })
}

/// Explains why the files of a dropped segment still exist.
pub(super) fn why_retained(
    read: &dyn Read,
    settings: &ObjectStoreConfig,
    row: &store::Segment,
) -> io::Result<Vec<String>> {
    let view = View::new(read);
    let garbage = GarbageView::new(read);
    let now_ms = view.clock_ms()?;
    let status = garbage.status()?;
    let mut reasons = Vec::new();
    if !settings.gc_enabled {
        reasons.push("regular garbage collection is disabled; `roostctl gc run` starts a run".to_owned());
    }
    if !status.held.is_empty() {
        let hint = "review `roostctl gc run --dry-run`, then use `roostctl gc release`";
        reasons.push(format!("garbage collection is held back because {}: {hint}", status.held));
    }
    let applies = |pause: &ActivePause| pause.collection_id == 0 || pause.collection_id == row.collection_id;
    for ActivePause { ticket, until_ms, .. } in garbage.pauses()?.into_iter().filter(applies) {
        let minutes = until_ms.saturating_sub(now_ms).div_ceil(MS_PER_MINUTE);
        let ticket = ticket.escape_debug();
        reasons.push(format!("garbage collection is paused for {minutes} more minutes (ticket \"{ticket}\")"));
    }
    reasons.push(retention_reason(read, settings, row, now_ms)?);
    Ok(reasons)
}

fn retention_reason(
    read: &dyn Read,
    settings: &ObjectStoreConfig,
    row: &store::Segment,
    now_ms: u64,
) -> io::Result<String> {
    let view = View::new(read);
    let window_ms = view.history().window_ms(row.collection_id, settings.gc_drop_tolerance_ms)?;
    let retained_until_ms = row.dropped_at_ms.saturating_add(window_ms);
    if retained_until_ms > now_ms {
        let minutes = retained_until_ms.saturating_sub(now_ms).div_ceil(MS_PER_MINUTE);
        return Ok(format!("dropped segments are kept for some time, this one for {minutes} more minutes"));
    }
    for input in &row.compaction_from {
        if view.segments().get(*input)?.is_some() {
            return Ok(format!("segment {input}, from which it was made, must be deleted first"));
        }
    }
    if let Some(task) = super::tasks::by_segment(read, row.id)?.first() {
        return Ok(format!("task {} of a data node still uses it", task.id));
    }
    let cursor = Some(row.id.saturating_sub(1));
    let (unused, _) =
        GarbageView::new(read).unused_segments(cursor, 1, settings.gc_drop_tolerance_ms, &mut BTreeSet::new())?;
    Ok(if unused.iter().any(|unused| unused.id == row.id) {
        "nothing needs it, so the next run deletes it unless query nodes still use it".to_owned()
    } else {
        format!("streaming nodes may still read its rows from the WAL of {}", row.vchannel)
    })
}
