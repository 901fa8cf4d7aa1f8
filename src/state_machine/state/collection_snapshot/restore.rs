//! A restore from its beginning to its end. The new collection exists at once, as in Milvus. Its segments stay hidden
//! until all files are copied, so a restore that fails has shown no row.

use std::collections::BTreeMap;
use std::io;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::{
    Answer, DEFINITIONS, DELETES, JOBS, MEMBERS, ROWS, SNAPSHOTS, STEP, SnapshotReply, TASKS, copy, life, remove_job,
    save_job,
};
use crate::error::Rejection;
use crate::pb::store::{self, RestoreStage};
use crate::state::collection::{self, CreateCollection, DropCollection};
use crate::state::context::{CommandContext, Outcome, Refusal};
use crate::state::event::Event;
use crate::state::limits::{Limits, scaled};
use crate::state::partition::CreatePartition;
use crate::state::reply::Reply;
use crate::state::tables::{COLLECTIONS, DATABASES, INDEXES, SEGMENT_TOTALS};
use crate::state::worker::{Feature, begin_use};
use crate::state::{database, id, journal, load, name, task, undrop};

/// Maximum number of segments in one task. One entry writes all their lists of files.
const TASK_SEGMENTS: usize = 64;
/// Milvus' context of the errors of the creation.
const CREATION: &str = "failed to restore collection";

/// Creates a collection like that of a snapshot, and begins to copy the segments. The job has the collection's id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSnapshot {
    /// The collection and the name of the snapshot.
    pub collection_id: i64,
    pub name: String,
    /// The database of the new collection. Empty means the default database.
    pub database: String,
    pub new_name: String,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
    pub limits: Limits,
}

impl RestoreSnapshot {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        begin_use(ctx, Feature::Snapshots)?;
        let context = "failed to pin source snapshot under restore lock";
        let snapshot = life::find(ctx, self.collection_id, &self.name).map_err(|why| within(why, context))?;
        let definition = DEFINITIONS.get(ctx.txn, &snapshot.id)?.ok_or_else(|| DEFINITIONS.missing(&snapshot.id))?;
        let new = self.create(ctx, &definition).map_err(|why| within(why, CREATION))?;
        let job = store::RestoreJob {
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
        let source = format!("snapshot {} of {}.{}", snapshot.name, snapshot.database, snapshot.collection);
        life::add_pin(ctx, snapshot, store::SnapshotPin { id: job.id, expires_ms: 0, of_restore: true })?;
        tell(ctx, &job, "started", source)?;
        plan(ctx, job)?;
        Ok(Reply::CollectionCreated { collection_id: new.id, existed: false })
    }

    /// Uses the commands of clients, so that all their limits and checks apply.
    fn create(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        definition: &store::SnapshotDefinition,
    ) -> Result<store::Collection, Refusal> {
        let (database, new_name, ts, limits) = (&self.database, &self.new_name, self.ts, &self.limits);
        let database_id = database::find(ctx, database)?.id;
        if collection::lookup(ctx.txn, database_id, new_name)?.is_some() {
            return Err(Rejection::CollectionDiffers { collection: new_name.clone() }.into());
        }
        let old = definition.collection.clone().unwrap_or_default();
        let mut schema = old.decoded_schema()?;
        schema.name.clone_from(new_name);
        // Only CreatePartition accepts names with blanks around them.
        let names = definition.partitions.iter().map(|partition| partition.name.clone());
        let (partitions, padded): (Vec<_>, Vec<_>) = names.partition(|name| name.trim() == name.as_str());
        let creation = CreateCollection {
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
        creation.apply(ctx)?;
        for name in padded {
            CreatePartition { database: database.clone(), collection: new_name.clone(), name, ts, limits: *limits }
                .apply(ctx)?;
        }
        collection::find(ctx, database, new_name)
    }

    /// Returns the new id of each index. Files do not name it, and an id then belongs to one collection only.
    fn create_indexes(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        collection_id: i64,
        indexes: Vec<store::Index>,
    ) -> Result<BTreeMap<i64, i64>, Refusal> {
        let mut new_ids = BTreeMap::new();
        for old in indexes {
            let id = id::take(ctx, 1)?;
            new_ids.insert(old.id, id);
            let new = store::Index { id, collection_id, created_ts: self.ts, updated_ts: self.ts, ..old };
            INDEXES.put(ctx.txn, &(collection_id, id), &new);
            ctx.events.push(Event::IndexCreated { collection_id, index_id: id });
        }
        Ok(new_ids)
    }
}

fn within(refusal: Refusal, context: &str) -> Refusal {
    match refusal {
        Refusal::Rejected(rejection) => rejection.within(context).into(),
        storage => storage,
    }
}

fn tell(ctx: &mut CommandContext<'_, '_>, job: &store::RestoreJob, action: &str, detail: String) -> io::Result<()> {
    journal::event(journal::RESTORE, action, &job.collection).of(job.id).detail(detail).write(ctx)
}

pub(super) fn tend(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), Refusal> {
    if job.due_ms() > ctx.now_ms {
        return Ok(());
    }
    match job.stage() {
        RestoreStage::Planning => plan(ctx, job)?,
        RestoreStage::Copying => fail(ctx, job, "timeout")?,
        RestoreStage::Revealing => reveal(ctx, job)?,
        RestoreStage::Undoing => undo(ctx, job)?,
        RestoreStage::Completed | RestoreStage::Failed | RestoreStage::Unspecified => remove_job(ctx.txn, job.id)?,
    }
    Ok(())
}

/// Divides the next segments into tasks.
fn plan(ctx: &mut CommandContext<'_, '_>, mut job: store::RestoreJob) -> Result<(), Refusal> {
    let group = if job.is_past_deletes { ROWS } else { DELETES };
    let (from, to) =
        ((job.snapshot_id, group, job.after_segment.saturating_add(1)), (job.snapshot_id, group, i64::MAX));
    let keys = MEMBERS.keys(ctx.txn, &from, &to, scaled(STEP))?;
    for part in keys.chunks(scaled(TASK_SEGMENTS)) {
        let sources = part.iter().map(|(_, _, id)| *id).collect();
        let (id, of_deletes) = (id::take(ctx, 1)?, group == DELETES);
        let task = store::RestoreTask { id, of_deletes, sources, ..store::RestoreTask::default() };
        TASKS.put(ctx.txn, &(job.id, job.tasks), &task);
        job.tasks += 1;
    }
    match keys.last() {
        Some((_, _, last)) if keys.len() == scaled(STEP) => job.after_segment = *last,
        _ if group == DELETES => (job.is_past_deletes, job.after_segment) = (true, 0),
        _ if job.tasks == 0 => return Ok(enter(ctx, job, RestoreStage::Revealing)?),
        _ => job.set_stage(RestoreStage::Copying),
    }
    Ok(save_job(ctx, &job)?)
}

/// Writes the job in a stage that no longer reads the snapshot.
pub(super) fn enter(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::RestoreJob,
    stage: RestoreStage,
) -> io::Result<()> {
    if job.needs_snapshot() {
        let id = job.snapshot_id;
        let snapshot = SNAPSHOTS.get(ctx.txn, &id)?.ok_or_else(|| SNAPSHOTS.missing(&id))?;
        life::remove_pin(ctx, snapshot, job.id)?;
    }
    job.set_stage(stage);
    if job.has_ended() {
        job.ended_ms = ctx.now_ms;
    }
    save_job(ctx, &job)
}

/// Shows the segments of the next task, and completes the job after the last one.
fn reveal(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), Refusal> {
    if let Some((key, task)) = TASKS.page(ctx.txn, &job.id, None, 1)?.pop() {
        TASKS.delete(ctx.txn, &key);
        return task.copies.iter().try_for_each(|made| copy::reveal(ctx, made.target));
    }
    tell(ctx, &job, "completed", format!("{} segments", job.segments))?;
    let row = COLLECTIONS.get(ctx.txn, &job.id)?.ok_or_else(|| COLLECTIONS.missing(&job.id))?;
    enter(ctx, job, RestoreStage::Completed)?;
    load::preload(ctx, &row)
}

pub(super) fn give_up(ctx: &mut CommandContext<'_, '_>, id: i64, reason: &str) -> Answer {
    let job = JOBS.get(ctx.txn, &id)?.filter(store::RestoreJob::needs_snapshot);
    let Some(job) = job else { return Ok(SnapshotReply::Gone) };
    fail(ctx, job, reason)?;
    Ok(SnapshotReply::Done)
}

/// Ends the restore into a collection that a client has dropped, if there is one.
pub(super) fn target_dropped(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    // An undrop would bring back only the segments that are revealed so far.
    if JOBS.get(ctx.txn, &id)?.is_some_and(|job| job.stage() == RestoreStage::Revealing) {
        undrop::expire(ctx.txn, id)?;
    }
    interrupt(ctx, id, "dropped")
}

/// Ends the restore into a collection that a client has truncated, if there is one.
pub(in crate::state) fn target_truncated(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    interrupt(ctx, id, "truncated")
}

fn interrupt(ctx: &mut CommandContext<'_, '_>, id: i64, how: &str) -> io::Result<()> {
    let Some(job) = JOBS.get(ctx.txn, &id)?.filter(|job| !job.has_ended()) else { return Ok(()) };
    fail(ctx, store::RestoreJob { leaves_collection: true, ..job }, &format!("collection {id} {how}"))
}

/// The first reason stays.
pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, mut job: store::RestoreJob, reason: &str) -> io::Result<()> {
    if job.stage() != RestoreStage::Undoing {
        job.reason = task::shortened(reason);
    }
    enter(ctx, job, RestoreStage::Undoing)
}

/// Drops the segments of the next task, and the collection after the last one. Only then is the job reported as
/// failed, so that its name is free for another attempt.
fn undo(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), Refusal> {
    if let Some((key, task)) = TASKS.page(ctx.txn, &job.id, None, 1)?.pop() {
        TASKS.delete(ctx.txn, &key);
        return Ok(copy::discard(ctx, &task)?);
    }
    let (id, leaves_collection) = (job.id, job.leaves_collection);
    tell(ctx, &job, "failed", job.reason.clone())?;
    enter(ctx, job, RestoreStage::Failed)?;
    if leaves_collection { Ok(()) } else { drop_unused(ctx, id) }
}

/// A collection stays if a client has written to it, or has given it an alias.
fn drop_unused(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), Refusal> {
    let row = COLLECTIONS.get(ctx.txn, &id)?.ok_or_else(|| COLLECTIONS.missing(&id))?;
    if row.aliases == 0 && SEGMENT_TOTALS.page(ctx.txn, &id, None, 1)?.is_empty() {
        let database = DATABASES.get_or_default(ctx.txn, &row.database_id)?.name;
        DropCollection { database, name: row.name }.apply(ctx)?;
    }
    Ok(())
}
