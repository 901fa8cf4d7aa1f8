//! The stages of a job that restores a collection snapshot. The new collection is created at once, as in Milvus. Its
//! segments are revealed (made visible) only after all files are copied, so a failed copy never exposes any data.

use std::collections::BTreeMap;
use std::io;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::{
    BATCH_SIZE, DATA_GROUP, DEFINITIONS, JOBS, L0_GROUP, SNAPSHOT_SEGMENTS, SNAPSHOTS, SnapshotReply, SnapshotResult,
    TASKS, copy, lifecycle, remove_job, save_job,
};
use crate::error::Rejection;
use crate::pb::store::{self, RestoreStage};
use crate::state::catalog::collection::{self, CreateCollection, DropCollection};
use crate::state::catalog::partition::CreatePartition;
use crate::state::catalog::{database, name};
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::cluster::{id, journal};
use crate::state::data::task;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{DdlLimits, test_scaled};
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::{COLLECTIONS, DATABASES, INDEXES, SEGMENT_TOTALS};
use crate::state::serving::load;
use crate::state::undrop;

/// Bounded because a single Raft entry writes the file lists of all segments of a task.
const MAX_TASK_SEGMENTS: usize = 64;
/// The context that Milvus adds to errors from creating the new collection.
const CREATE_CONTEXT: &str = "failed to restore collection";

/// Creates a collection from a snapshot and starts copying its segments. The job id is the new collection's id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSnapshot {
    /// The source collection. With `name`, it identifies the snapshot.
    pub collection_id: i64,
    pub name: String,
    /// The database of the new collection. Empty means the default database.
    pub database: String,
    pub new_name: String,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
    pub limits: DdlLimits,
}

impl RestoreSnapshot {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        use_feature(ctx, Feature::Snapshots)?;
        let context = "failed to pin source snapshot under restore lock";
        let snapshot =
            lifecycle::find_ready(ctx, self.collection_id, &self.name).map_err(|err| add_context(err, context))?;
        let definition = DEFINITIONS.get(ctx.txn, &snapshot.id)?.ok_or_else(|| DEFINITIONS.missing(&snapshot.id))?;
        self.begin(ctx, snapshot, definition)
    }

    pub(super) fn begin(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        mut snapshot: store::CollectionSnapshot,
        definition: store::SnapshotDefinition,
    ) -> CommandResult {
        let new = self.create_target(ctx, &definition).map_err(|err| add_context(err, CREATE_CONTEXT))?;
        let mut job = store::RestoreJob {
            id: new.id,
            stage: RestoreStage::Planning.into(),
            snapshot_id: snapshot.id,
            snapshot_name: snapshot.name.clone(),
            database_id: new.database_id,
            database: name::database_or_default(&self.database).to_owned(),
            collection: new.name,
            begun_ms: ctx.now_ms,
            segments: snapshot.size.unwrap_or_default().segments,
            indexes: self.create_indexes(ctx, new.id, definition.indexes)?,
            ..store::RestoreJob::default()
        };
        let mut source = format!("snapshot {} of {}.{}", snapshot.name, snapshot.database, snapshot.collection);
        if let Some(bundle) = &snapshot.bundle {
            source.clone_from(&bundle.uri);
            snapshot.collection_id = job.id;
            job.set_stage(RestoreStage::Reading);
        }
        lifecycle::add_pin(ctx, snapshot, store::SnapshotPin { id: job.id, expires_ms: 0, of_restore: true })?;
        record_event(ctx, &job, "started", source)?;
        match job.stage() {
            RestoreStage::Reading => save_job(ctx, &job)?,
            _ => plan(ctx, job)?,
        }
        Ok(Reply::CollectionCreated { collection_id: new.id, existed: false })
    }

    /// Creates the new collection with the regular DDL commands, so that all their limits and checks apply.
    fn create_target(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        definition: &store::SnapshotDefinition,
    ) -> Result<store::Collection, ApplyError> {
        let database = &self.database;
        let new_name = &self.new_name;
        let ts = self.ts;
        let limits = &self.limits;
        let database_id = database::find(ctx, database)?.id;
        if collection::lookup(ctx.txn, database_id, new_name)?.is_some() {
            return Err(Rejection::CollectionDiffers { collection: new_name.clone() }.into());
        }
        let old = definition.collection.clone().unwrap_or_default();
        let mut schema = old.decoded_schema()?;
        schema.name.clone_from(new_name);
        // Only CreatePartition accepts names with leading or trailing whitespace.
        let names = definition.partitions.iter().map(|partition| partition.name.clone());
        let (partitions, padded): (Vec<_>, Vec<_>) = names.partition(|name| name.trim() == name.as_str());
        let command = CreateCollection {
            database: database.clone(),
            name: new_name.clone(),
            schema: schema.encode_to_vec(),
            shards: old.shards,
            consistency: old.consistency,
            properties: old.properties.into_iter().map(|property| (property.key, property.value)).collect(),
            partitions,
            ts,
            limits: *limits,
        };
        command.apply(ctx)?;
        for name in padded {
            CreatePartition { database: database.clone(), collection: new_name.clone(), name, ts, limits: *limits }
                .apply(ctx)?;
        }
        let mut new = collection::find(ctx, database, new_name)?;
        if old.has_l0_import || old.has_two_phase_import {
            new.has_l0_import = old.has_l0_import;
            new.has_two_phase_import = old.has_two_phase_import;
            COLLECTIONS.put(ctx.txn, &new.id, &new);
        }
        Ok(new)
    }

    /// Maps old index ids to new ones. File paths contain no index id, so each collection can have its own ids.
    fn create_indexes(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        collection_id: i64,
        indexes: Vec<store::Index>,
    ) -> Result<BTreeMap<i64, i64>, ApplyError> {
        let mut new_ids = BTreeMap::new();
        for old in indexes {
            let id = id::alloc(ctx, 1)?;
            new_ids.insert(old.id, id);
            let new = store::Index { id, collection_id, created_ts: self.ts, updated_ts: self.ts, ..old };
            INDEXES.put(ctx.txn, &(collection_id, id), &new);
            ctx.events.push(Event::IndexCreated { collection_id, index_id: id });
        }
        Ok(new_ids)
    }
}

fn add_context(error: ApplyError, context: &str) -> ApplyError {
    match error {
        ApplyError::Rejected(rejection) => rejection.context(context).into(),
        other => other,
    }
}

fn record_event(
    ctx: &mut CommandContext<'_, '_>,
    job: &store::RestoreJob,
    action: &str,
    detail: String,
) -> io::Result<()> {
    journal::event(journal::RESTORE, action, &job.collection).collection(job.id).detail(detail).write(ctx)
}

pub(super) fn advance(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), ApplyError> {
    if job.due_ms() > ctx.now_ms {
        return Ok(());
    }
    match job.stage() {
        RestoreStage::Planning => plan(ctx, job)?,
        RestoreStage::Reading | RestoreStage::Copying => fail(ctx, job, "timeout")?,
        RestoreStage::Revealing => reveal(ctx, job)?,
        RestoreStage::Undoing => roll_back(ctx, job)?,
        RestoreStage::Completed | RestoreStage::Failed | RestoreStage::Unspecified => remove_job(ctx.txn, job.id)?,
    }
    Ok(())
}

/// Splits the next batch of segments into copy tasks: first L0 (`of_deletes`), then the rest (`is_past_deletes`).
fn plan(ctx: &mut CommandContext<'_, '_>, mut job: store::RestoreJob) -> Result<(), ApplyError> {
    let group = if job.is_past_deletes { DATA_GROUP } else { L0_GROUP };
    let from = (job.snapshot_id, group, job.after_segment.saturating_add(1));
    let to = (job.snapshot_id, group, i64::MAX);
    let keys = SNAPSHOT_SEGMENTS.keys(ctx.txn, &from, &to, test_scaled(BATCH_SIZE))?;
    for chunk in keys.chunks(test_scaled(MAX_TASK_SEGMENTS)) {
        let sources = chunk.iter().map(|(_, _, id)| *id).collect();
        let id = id::alloc(ctx, 1)?;
        let of_deletes = group == L0_GROUP;
        let task = store::RestoreTask { id, of_deletes, sources, ..store::RestoreTask::default() };
        TASKS.put(ctx.txn, &(job.id, job.tasks), &task);
        job.tasks += 1;
    }
    match keys.last() {
        Some((_, _, last)) if keys.len() == test_scaled(BATCH_SIZE) => job.after_segment = *last,
        _ if group == L0_GROUP => (job.is_past_deletes, job.after_segment) = (true, 0),
        _ if job.tasks == 0 => return Ok(enter_stage(ctx, job, RestoreStage::Revealing)?),
        _ => job.set_stage(RestoreStage::Copying),
    }
    Ok(save_job(ctx, &job)?)
}

/// Moves the job to a stage that no longer reads the snapshot, and releases its pin.
pub(super) fn enter_stage(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::RestoreJob,
    stage: RestoreStage,
) -> io::Result<()> {
    if job.needs_snapshot() {
        let id = job.snapshot_id;
        let snapshot = SNAPSHOTS.get(ctx.txn, &id)?.ok_or_else(|| SNAPSHOTS.missing(&id))?;
        lifecycle::remove_pin(ctx, snapshot, job.id)?;
    }
    job.set_stage(stage);
    if job.has_ended() {
        job.ended_ms = ctx.now_ms;
    }
    save_job(ctx, &job)
}

/// Makes the segments of the next task visible, and completes the job after the last task.
fn reveal(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), ApplyError> {
    if let Some((key, task)) = TASKS.page(ctx.txn, &job.id, None, 1)?.pop() {
        TASKS.delete(ctx.txn, &key);
        return task.copies.iter().try_for_each(|segment| copy::reveal(ctx, segment.target));
    }
    record_event(ctx, &job, "completed", format!("{} segments", job.segments))?;
    let row = COLLECTIONS.get(ctx.txn, &job.id)?.ok_or_else(|| COLLECTIONS.missing(&job.id))?;
    enter_stage(ctx, job, RestoreStage::Completed)?;
    load::preload(ctx, &row)
}

pub(super) fn abort(ctx: &mut CommandContext<'_, '_>, id: i64, reason: &str) -> SnapshotResult {
    let job = JOBS.get(ctx.txn, &id)?.filter(store::RestoreJob::needs_snapshot);
    let Some(job) = job else { return Ok(SnapshotReply::Gone) };
    fail(ctx, job, reason)?;
    Ok(SnapshotReply::Done)
}

/// Fails any running restore into a collection that a client has dropped.
pub(super) fn on_target_dropped(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    // Forbid an undrop, which would recover only the segments revealed so far.
    if JOBS.get(ctx.txn, &id)?.is_some_and(|job| job.stage() == RestoreStage::Revealing) {
        undrop::expire(ctx.txn, id)?;
    }
    interrupt(ctx, id, "dropped")
}

/// Fails any running restore into a collection that a client has truncated.
pub(crate) fn on_target_truncated(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    interrupt(ctx, id, "truncated")
}

fn interrupt(ctx: &mut CommandContext<'_, '_>, id: i64, action: &str) -> io::Result<()> {
    let Some(job) = JOBS.get(ctx.txn, &id)?.filter(|job| !job.has_ended()) else { return Ok(()) };
    fail(ctx, store::RestoreJob { leaves_collection: true, ..job }, &format!("collection {id} {action}"))
}

/// Starts rolling the job back. If the job has already failed, its first reason is kept.
pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, mut job: store::RestoreJob, reason: &str) -> io::Result<()> {
    if job.stage() != RestoreStage::Undoing {
        job.reason = task::truncate_reason(reason);
    }
    enter_stage(ctx, job, RestoreStage::Undoing)
}

/// Drops the segments of the next task, and the collection after the last task. Only then is the job reported as
/// failed, so that the collection name is free when the client retries.
fn roll_back(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), ApplyError> {
    if let Some((key, task)) = TASKS.page(ctx.txn, &job.id, None, 1)?.pop() {
        TASKS.delete(ctx.txn, &key);
        return Ok(copy::discard(ctx, &task)?);
    }
    let id = job.id;
    let keep_collection = job.leaves_collection;
    record_event(ctx, &job, "failed", job.reason.clone())?;
    enter_stage(ctx, job, RestoreStage::Failed)?;
    if keep_collection { Ok(()) } else { drop_if_unused(ctx, id) }
}

/// Drops the new collection, unless a client has written to it or given it an alias.
fn drop_if_unused(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), ApplyError> {
    let row = COLLECTIONS.get(ctx.txn, &id)?.ok_or_else(|| COLLECTIONS.missing(&id))?;
    if row.aliases == 0 && SEGMENT_TOTALS.page(ctx.txn, &id, None, 1)?.is_empty() {
        let database = DATABASES.get_or_default(ctx.txn, &row.database_id)?.name;
        DropCollection { database, name: row.name }.apply(ctx)?;
    }
    Ok(())
}
