//! Starts a restore of a collection snapshot. The new collection is created at once, as in Milvus.

use std::collections::BTreeMap;
use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::rows::save_job;
use super::{DEFINITIONS, lifecycle, restore_job};
use crate::error::Rejection;
use crate::pb::store::{self, RestoreStage};
use crate::state::catalog::collection::CreateCollection;
use crate::state::catalog::partition::CreatePartition;
use crate::state::catalog::{collection, database, name};
use crate::state::cluster::id;
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::data::history;
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::reply::CollectionCreated;
use crate::state::engine::tables::{COLLECTIONS, INDEXES};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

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

impl Apply for RestoreSnapshot {
    const NAME: &'static str = "restore_collection_snapshot";
    type Reply = CollectionCreated;

    /// A restore creates a collection.
    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionCreated, ApplyError> {
        use_feature(ctx, Feature::Snapshots)?;
        let context = "failed to pin source snapshot under restore lock";
        let snapshot =
            lifecycle::find_ready(ctx, self.collection_id, &self.name).map_err(|err| add_context(err, context))?;
        let definition = DEFINITIONS.require(ctx.txn, &snapshot.id)?;
        self.begin(ctx, snapshot, definition)
    }
}

impl fmt::Display for RestoreSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = name::escape(&self.name);
        let database = name::escape(&self.database);
        let new_name = name::escape(&self.new_name);
        write!(f, "restore snapshot {name} collection={} as {database}.{new_name}", self.collection_id)
    }
}

impl RestoreSnapshot {
    /// Replies like `CreateCollection`, so that the caller waits for the WALs in the same way.
    pub(super) fn begin(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        mut snapshot: store::CollectionSnapshot,
        definition: store::SnapshotDefinition,
    ) -> Result<CollectionCreated, ApplyError> {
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
        if let Some(moment) = &mut snapshot.moment {
            source = format!("{} at {}", snapshot.name, history::format_ms(moment.at_ms));
            moment.job_id = job.id;
            job.at_ms = moment.at_ms;
            job.set_stage(RestoreStage::Reading);
        }
        lifecycle::add_pin(ctx, snapshot, store::SnapshotPin { id: job.id, expires_ms: 0, of_restore: true })?;
        restore_job::record_event(ctx, &job, "started", source)?;
        match job.stage() {
            RestoreStage::Reading => save_job(ctx, &job)?,
            _ => restore_job::plan(ctx, job)?,
        }
        Ok(CollectionCreated { collection_id: new.id, existed: false })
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
            let new =
                store::Index { id, collection_id, created_ts: self.ts, updated_ts: self.ts, succession: None, ..old };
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
