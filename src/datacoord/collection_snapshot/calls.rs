//! Validation and proposals shared by the collection snapshot RPCs of proxies, clients and operators.

use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_raft::injected_bug;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::RestoreSnapshotState;
use roost_state_machine::pb::store::{self, RestoreStage};
use roost_state_machine::state::catalog::name::for_error;
use roost_state_machine::state::cluster::worker::{Feature, check_available};
use roost_state_machine::state::data::collection_snapshot::{
    BeginSnapshot, CreateSnapshot, Created, PinSnapshot, RestoreSnapshot, SnapshotOutcome, SnapshotView,
};
use roost_state_machine::state::{Apply, Command, DdlLimits, View};

use crate::{DataCoord, FlushError};

const PROTECTION_SECS_MAX: i64 = 7 * 24 * 3600;
const PIN_SECS_MAX: i64 = 30 * 24 * 3600;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time reserved for sending the response before the call's deadline.
pub(super) const RESPONSE_MARGIN: Duration = Duration::from_millis(500);
const DROPPED_EARLY: &str =
    "the snapshot was dropped while it was taken, or its collection could not be flushed; see `roostctl event list`";

/// Checks the compaction protection period against Milvus' limit and converts it to milliseconds.
pub(crate) fn protection_ms(seconds: i64) -> Result<u64, Rejection> {
    match seconds {
        ..0 => Err(Rejection::invalid("compaction_protection_seconds must be non-negative")),
        0..=PROTECTION_SECS_MAX => Ok(seconds.unsigned_abs() * 1000),
        _ => Err(Rejection::invalid(format!("compaction_protection_seconds must not exceed {PROTECTION_SECS_MAX}"))),
    }
}

/// Checks a pin's TTL against Milvus' limit and converts it to milliseconds.
pub(super) fn pin_ttl_ms(seconds: i64) -> Result<u64, Rejection> {
    match seconds {
        ..0 => Err(Rejection::invalid("ttl_seconds must be non-negative")),
        0..=PIN_SECS_MAX => Ok(seconds.unsigned_abs() * 1000),
        _ => Err(Rejection::invalid(format!("ttl_seconds exceeds maximum of {PIN_SECS_MAX} (30 days)"))),
    }
}

pub(crate) fn find_ready(
    view: &View<'_>,
    collection_id: i64,
    name: &str,
) -> Result<store::CollectionSnapshot, CallError> {
    let row = SnapshotView::new(view.as_ref()).get_by_name(collection_id, name)?.filter(|row| row.is_ready());
    Ok(row.ok_or_else(|| Rejection::SnapshotNotFound {
        snapshot: for_error(name).to_owned(),
        collection: collection_id,
    })?)
}

/// Returns the collection definition stored in a snapshot, or `None` if the snapshot does not exist.
fn source_collection(view: &View<'_>, collection_id: i64, name: &str) -> Result<Option<store::Collection>, CallError> {
    let snapshots = SnapshotView::new(view.as_ref());
    let Some(row) = snapshots.get_by_name(collection_id, name)? else { return Ok(None) };
    Ok(snapshots.definition(row.id)?.collection)
}

/// Returns the ready snapshots of one collection, or of all collections, oldest first.
pub(super) fn list_ready(
    view: &View<'_>,
    collection_id: Option<i64>,
) -> Result<Vec<store::CollectionSnapshot>, CallError> {
    let snapshots = SnapshotView::new(view.as_ref());
    let mut rows = Vec::new();
    for id in snapshots.ids(collection_id)? {
        rows.extend(snapshots.get(id)?.filter(|row| row.is_ready()));
    }
    Ok(rows)
}

pub(super) fn find_job(view: &View<'_>, id: i64) -> Result<store::RestoreJob, CallError> {
    Ok(SnapshotView::new(view.as_ref()).job(id)?.ok_or(Rejection::RestoreNotFound { job: id })?)
}

/// Returns the restore jobs, filtered by target collection, or else by target database. An id of 0 means no filter.
pub(super) fn list_jobs(
    view: &View<'_>,
    collection_id: i64,
    database_id: i64,
) -> Result<Vec<store::RestoreJob>, CallError> {
    let snapshots = SnapshotView::new(view.as_ref());
    if collection_id != 0 {
        return Ok(snapshots.job(collection_id)?.into_iter().collect());
    }
    let mut jobs = snapshots.jobs(None, usize::MAX)?;
    jobs.retain(|job| database_id == 0 || job.database_id == database_id);
    Ok(jobs)
}

/// The progress of a restore job, as Milvus reports it.
pub(super) struct RestoreProgress {
    pub state: RestoreSnapshotState,
    pub percent: i32,
    /// 0 until the job has ended.
    pub elapsed_ms: u64,
}

impl RestoreProgress {
    pub fn from_job(job: &store::RestoreJob) -> Self {
        let state = match job.stage() {
            RestoreStage::Reading | RestoreStage::Planning | RestoreStage::Unspecified => {
                RestoreSnapshotState::RestoreSnapshotPending
            }
            RestoreStage::Completed => RestoreSnapshotState::RestoreSnapshotCompleted,
            RestoreStage::Failed => RestoreSnapshotState::RestoreSnapshotFailed,
            _ => RestoreSnapshotState::RestoreSnapshotExecuting,
        };
        let percent = job.copied_segments.saturating_mul(100).checked_div(job.segments);
        let percent = percent.unwrap_or(if job.stage() == RestoreStage::Completed { 100 } else { 0 });
        // Report 100 only on completion: a client that waits for it expects all rows to be visible.
        let percent_max = if job.stage() == RestoreStage::Completed { 100 } else { 99 };
        let percent = i32::try_from(percent.min(percent_max)).unwrap_or_default();
        RestoreProgress { state, percent, elapsed_ms: job.ended_ms.saturating_sub(job.begun_ms) }
    }
}

impl DataCoord {
    /// Creates a snapshot and waits until it is ready.
    pub(crate) async fn take_snapshot(&self, call: &Call, command: CreateSnapshot) -> Result<(), CallError> {
        let deadline = call.deadline.checked_sub(RESPONSE_MARGIN).unwrap_or(call.deadline);
        let Created { id } = if self.metastore.local_view()?.rules()?.snapshots_are_cuts() {
            self.propose_if_enabled(call, BeginSnapshot { snapshot: command }).await?
        } else if let Err(reason) = self.flush_without_cut(command.collection_id, deadline).await? {
            self.metastore.reject(call, reason).await?
        } else {
            self.propose_if_enabled(call, command).await?
        };
        loop {
            let row = SnapshotView::new(self.metastore.local_view()?.as_ref()).get(id)?;
            let reason = match row {
                Some(row) if row.is_ready() => return Ok(()),
                Some(_) if Instant::now() < deadline => None,
                Some(_) => Some(Rejection::Unfinished { detail: "the snapshot is still being taken".into(), step: id }),
                None => Some(Rejection::invalid(DROPPED_EARLY)),
            };
            if let Some(reason) = reason {
                return Err(CallError::Committed(reason));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Prepares a snapshot that is no cut: it has all earlier writes but may have a part of later ones.
    async fn flush_without_cut(
        &self,
        collection_id: i64,
        deadline: Instant,
    ) -> Result<Result<(), Rejection>, CallError> {
        let collection = {
            let view = self.metastore.local_view()?;
            let is_possible =
                view.streaming()?.ever_enabled && check_available(view.as_ref(), Feature::Snapshots).is_ok();
            view.collection_by_id(collection_id)?.filter(|_| is_possible)
        };
        let Some(collection) = collection else { return Ok(Ok(())) };
        if !injected_bug::is_active("copy-without-flush") {
            match self.flusher(&Leader::current(self.metastore.proposer())?).flush(&collection, deadline).await {
                Ok(_) => {}
                Err(FlushError::Call(error)) => return Err(error),
                Err(error) => return Ok(Err(Rejection::Unavailable { detail: error.to_string() })),
            }
        }
        // A collection can have only one snapshot in progress.
        while SnapshotView::new(self.metastore.local_view()?.as_ref()).is_creating(collection_id)?
            && Instant::now() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Ok(()))
    }

    /// Starts a restore and returns the job id, which is also the id of the new collection.
    pub(crate) async fn begin_restore(
        &self,
        call: &Call,
        (collection_id, name): (i64, &str),
        (database, new_name): (&str, &str),
    ) -> Result<i64, CallError> {
        let source = source_collection(&self.metastore.view(call).await?, collection_id, name)?;
        self.sync_file_resources_for(call, &source.unwrap_or_default()).await?;
        let command = RestoreSnapshot {
            collection_id,
            name: name.to_owned(),
            database: database.to_owned(),
            new_name: new_name.to_owned(),
            ts: self.metastore.timestamp(call).await?,
            limits: DdlLimits::from(&self.config.get().limits),
        };
        let result = self.propose_if_enabled(call, command).await.map(|created| created.collection_id);
        result.map_err(|error| error.map(|reason| reason.with_alias_database(database)))
    }

    /// Returns the id of the new pin.
    pub(super) async fn pin(&self, call: &Call, collection_id: i64, name: &str, ttl_ms: u64) -> Result<i64, CallError> {
        let command = PinSnapshot { collection_id, name: name.to_owned(), for_ms: ttl_ms };
        Ok(self.metastore.propose(call, command).await?.id)
    }

    /// Drops a snapshot or removes a pin, bypassing the feature gate. Returns whether the snapshot or pin existed.
    pub(crate) async fn drop_or_unpin<C>(&self, call: &Call, command: C) -> Result<bool, CallError>
    where
        C: Apply<Reply = SnapshotOutcome> + Into<Command>,
    {
        Ok(self.metastore.propose(call, command).await? == SnapshotOutcome::Done)
    }

    async fn propose_if_enabled<C: Apply + Into<Command>>(
        &self,
        call: &Call,
        command: C,
    ) -> Result<C::Reply, CallError> {
        let feature_gate = check_available(self.metastore.view(call).await?.as_ref(), Feature::Snapshots);
        match feature_gate {
            Ok(()) => self.metastore.propose(call, command).await,
            Err(reason) => self.metastore.reject(call, reason).await,
        }
    }
}
