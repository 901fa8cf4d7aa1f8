//! What the calls of proxies, clients and operators share: the checks of Milvus' coordinator, and the commands.

use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::milvus::RestoreSnapshotState;
use roost_core::pb::store::{self, RestoreStage};
use roost_core::state::collection_snapshot::{
    CreateSnapshot, RestoreSnapshot, SnapshotCommand, SnapshotReply, SnapshotView,
};
use roost_core::state::name::quoted;
use roost_core::state::worker::{Feature, check_open};
use roost_core::state::{Command, Limits, Reply, View};

use crate::DataCoord;

/// Milvus' limits, in seconds: 7 days and 30 days.
const PROTECTION_MAX: i64 = 7 * 24 * 3600;
const PIN_MAX: i64 = 30 * 24 * 3600;
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The time for an answer before the call's deadline.
const ANSWER_MARGIN: Duration = Duration::from_millis(500);

/// Returns the time of a protection from compaction in milliseconds.
pub(crate) fn protection_ms(seconds: i64) -> Result<u64, Rejection> {
    match seconds {
        ..0 => Err(Rejection::invalid("compaction_protection_seconds must be non-negative")),
        0..=PROTECTION_MAX => Ok(seconds.unsigned_abs() * 1000),
        _ => Err(Rejection::invalid(format!("compaction_protection_seconds must not exceed {PROTECTION_MAX}"))),
    }
}

/// Returns the time of a pin in milliseconds.
pub(super) fn pin_ms(seconds: i64) -> Result<u64, Rejection> {
    match seconds {
        ..0 => Err(Rejection::invalid("ttl_seconds must be non-negative")),
        0..=PIN_MAX => Ok(seconds.unsigned_abs() * 1000),
        _ => Err(Rejection::invalid(format!("ttl_seconds exceeds maximum of {PIN_MAX} (30 days)"))),
    }
}

/// Returns a snapshot that is ready.
pub(crate) fn find(view: &View<'_>, collection_id: i64, name: &str) -> Result<store::CollectionSnapshot, CallError> {
    let found = SnapshotView::new(view.as_ref()).named(collection_id, name)?.filter(|row| row.is_ready());
    Ok(found
        .ok_or_else(|| Rejection::SnapshotNotFound { snapshot: quoted(name).to_owned(), collection: collection_id })?)
}

/// Returns the collection as a snapshot has it, if there is such a snapshot.
fn source_of(view: &View<'_>, collection_id: i64, name: &str) -> Result<Option<store::Collection>, CallError> {
    let snapshots = SnapshotView::new(view.as_ref());
    let Some(row) = snapshots.named(collection_id, name)? else { return Ok(None) };
    Ok(snapshots.definition(row.id)?.collection)
}

/// Returns the snapshots of one collection or of all that are ready, oldest first.
pub(super) fn ready(view: &View<'_>, collection_id: Option<i64>) -> Result<Vec<store::CollectionSnapshot>, CallError> {
    let (snapshots, mut found) = (SnapshotView::new(view.as_ref()), Vec::new());
    for id in snapshots.ids(collection_id)? {
        found.extend(snapshots.get(id)?.filter(|row| row.is_ready()));
    }
    Ok(found)
}

pub(super) fn job(view: &View<'_>, id: i64) -> Result<store::RestoreJob, CallError> {
    Ok(SnapshotView::new(view.as_ref()).job(id)?.ok_or(Rejection::RestoreNotFound { job: id })?)
}

/// Returns the restores into one collection, or else into one database, or else all. 0 means none.
pub(super) fn jobs(view: &View<'_>, collection_id: i64, database_id: i64) -> Result<Vec<store::RestoreJob>, CallError> {
    let snapshots = SnapshotView::new(view.as_ref());
    if collection_id != 0 {
        return Ok(snapshots.job(collection_id)?.into_iter().collect());
    }
    let mut jobs = snapshots.jobs(None, usize::MAX)?;
    jobs.retain(|job| database_id == 0 || job.database_id == database_id);
    Ok(jobs)
}

/// A restore in Milvus' terms.
pub(super) struct Standing {
    pub state: RestoreSnapshotState,
    pub percent: i32,
    /// 0 until it has ended.
    pub took_ms: u64,
}

impl Standing {
    pub fn of(job: &store::RestoreJob) -> Self {
        let state = match job.stage() {
            RestoreStage::Planning | RestoreStage::Unspecified => RestoreSnapshotState::RestoreSnapshotPending,
            RestoreStage::Completed => RestoreSnapshotState::RestoreSnapshotCompleted,
            RestoreStage::Failed => RestoreSnapshotState::RestoreSnapshotFailed,
            _ => RestoreSnapshotState::RestoreSnapshotExecuting,
        };
        let percent = job.copied_segments.saturating_mul(100).checked_div(job.segments).unwrap_or(100);
        // A client that waits for 100 must find all rows.
        let most = if job.stage() == RestoreStage::Completed { 100 } else { 99 };
        let percent = i32::try_from(percent.min(most)).unwrap_or_default();
        Standing { state, percent, took_ms: job.ended_ms.saturating_sub(job.begun_ms) }
    }
}

impl DataCoord {
    /// Returns when the snapshot is ready.
    pub(crate) async fn take_snapshot(&self, call: &Call, command: CreateSnapshot) -> Result<(), CallError> {
        let until = call.deadline.checked_sub(ANSWER_MARGIN).unwrap_or(call.deadline);
        let is_taking = || -> Result<bool, CallError> {
            Ok(SnapshotView::new(self.metastore.local_view()?.as_ref()).is_taking(command.collection_id)?)
        };
        // One is taken at a time.
        while is_taking()? && Instant::now() < until {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let created = reply!(Reply::CollectionSnapshot(SnapshotReply::Created { id }) => id);
        let id = self.propose_if_open(call, SnapshotCommand::Create(command), created).await?;
        loop {
            let row = SnapshotView::new(self.metastore.local_view()?.as_ref()).get(id)?;
            let why = match row {
                Some(row) if row.is_ready() => return Ok(()),
                Some(_) if Instant::now() < until => None,
                Some(_) => Some(Rejection::Unfinished { detail: "the snapshot is still being taken".into(), step: id }),
                None => Some(Rejection::invalid("the snapshot was dropped while it was taken")),
            };
            if let Some(why) = why {
                return Err(CallError::Committed(why));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Begins a restore, and returns the id of its job and of its new collection.
    pub(crate) async fn begin_restore(
        &self,
        call: &Call,
        (collection_id, name): (i64, &str),
        (database, new_name): (&str, &str),
    ) -> Result<i64, CallError> {
        let source = source_of(&self.metastore.view(call).await?, collection_id, name)?;
        self.supply_resources_of(call, &source.unwrap_or_default()).await?;
        let command = RestoreSnapshot {
            collection_id,
            name: name.to_owned(),
            database: database.to_owned(),
            new_name: new_name.to_owned(),
            ts: self.metastore.timestamp(call).await?,
            limits: Limits::from(&self.config.get().limits),
        };
        let created = reply!(Reply::CollectionCreated { collection_id, .. } => collection_id);
        self.propose_if_open(call, SnapshotCommand::Restore(command), created).await
    }

    /// Returns the id of the new pin.
    pub(super) async fn pin(&self, call: &Call, collection_id: i64, name: &str, for_ms: u64) -> Result<i64, CallError> {
        let command = SnapshotCommand::Pin { collection_id, name: name.to_owned(), for_ms };
        let created = reply!(Reply::CollectionSnapshot(SnapshotReply::Created { id }) => id);
        self.metastore.propose(call, Command::CollectionSnapshot(command), created).await
    }

    /// Drops a snapshot or ends a pin, which works with nodes of any version. Returns whether there was one.
    pub(crate) async fn release_snapshot(&self, call: &Call, command: SnapshotCommand) -> Result<bool, CallError> {
        let changed = reply!(Reply::CollectionSnapshot(reply) => reply != SnapshotReply::Gone);
        self.metastore.propose(call, Command::CollectionSnapshot(command), changed).await
    }

    async fn propose_if_open(
        &self,
        call: &Call,
        command: SnapshotCommand,
        expected: impl FnOnce(Reply) -> Result<i64, Reply>,
    ) -> Result<i64, CallError> {
        let is_open = check_open(self.metastore.view(call).await?.as_ref(), Feature::Snapshots);
        match is_open {
            Ok(()) => self.metastore.propose(call, Command::CollectionSnapshot(command), expected).await,
            Err(why) => self.metastore.refuse(call, why, expected).await,
        }
    }
}
