//! Load configs: which collections and partitions to load, with their fields and replicas. Each loaded collection has
//! one row. Its `partitions` are the loaded partitions, or the released partitions if the load type is `Collection`.

mod abort;
mod display;
mod pending_l0;
mod replicas;
mod settings;

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::store::{self, LoadType};
use crate::state::catalog::vector::is_vector_field;
use crate::state::catalog::{collection, index, schema};
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{MAX_LOADED_PARTITIONS, MAX_REPLICAS};
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::{LOADS, PARTITIONS, SERVINGS};
use crate::state::serving;

pub use abort::{AbortLoad, LOAD_ABORT_SINCE};
pub(crate) use replicas::change_replicas;
pub use settings::{ClusterReplicas, LoadSettings, SKIP_LOAD, default_load_fields};
pub(crate) use settings::{configure, inherited_property, on_properties_set, preload};

/// The first apply version that records what a load request is waiting for: new replicas, or the whole collection.
const AWAITED_SINCE: u32 = 11;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoadCommand {
    Collection(LoadCollection),
    Partitions(LoadPartitions),
    ReleaseCollection(ReleaseCollection),
    ReleasePartitions(ReleasePartitions),
    /// Like `Collection` and `Partitions`, for a request with an explicit replica number (stored as `Load::numbered`).
    NumberedCollection(LoadCollection),
    NumberedPartitions(LoadPartitions),
    Abort(AbortLoad),
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoadReply {
    Loaded {
        /// False if everything was already loaded with the same config.
        changed: bool,
    },
    Released {
        /// False if nothing was loaded.
        changed: bool,
    },
}

/// Loads every partition, including those that are created later. Partitions that are loaded already change to the new
/// fields and replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadCollection {
    pub collection_id: i64,
    /// The resource group of each replica.
    pub replicas: Vec<String>,
    /// Ids of the fields to load. Every vector field among them needs an index.
    pub fields: Vec<i64>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

/// Loads additional partitions. The replica number must match that of the partitions already loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadPartitions {
    pub collection_id: i64,
    pub partitions: Vec<i64>,
    /// `replicas`, `fields` and `ts` are as in [`LoadCollection`].
    pub replicas: Vec<String>,
    pub fields: Vec<i64>,
    pub ts: u64,
}

/// Idempotent: releasing a collection that is not loaded succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseCollection {
    pub collection_id: i64,
}

/// Idempotent. Releasing the last partition releases the collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasePartitions {
    pub collection_id: i64,
    pub partitions: Vec<i64>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl LoadCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            LoadCommand::Collection(_) | LoadCommand::NumberedCollection(_) => "load_collection",
            LoadCommand::Partitions(_) | LoadCommand::NumberedPartitions(_) => "load_partitions",
            LoadCommand::ReleaseCollection(_) => "release_collection",
            LoadCommand::ReleasePartitions(_) => "release_partitions",
            LoadCommand::Abort(_) => "give_up_load",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            LoadCommand::Collection(command) => command.apply(ctx, false),
            LoadCommand::Partitions(command) => command.apply(ctx, false),
            LoadCommand::NumberedCollection(command) => command.apply(ctx, true),
            LoadCommand::NumberedPartitions(command) => command.apply(ctx, true),
            LoadCommand::ReleaseCollection(command) => command.apply(ctx),
            LoadCommand::ReleasePartitions(command) => {
                abort::clear_failure(ctx.txn, command.collection_id)?;
                command.apply(ctx)
            }
            LoadCommand::Abort(command) => command.apply(ctx),
        }
        .map(Reply::Load)
    }
}

impl LoadCollection {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>, numbered: bool) -> Result<LoadReply, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let old = LOADS.get(ctx.txn, &collection.id)?;
        let base = store::Load {
            r#type: LoadType::Collection.into(),
            partitions: Vec::new(),
            numbered,
            ..old.clone().unwrap_or_default()
        };
        let spec = LoadSpec { replicas: &self.replicas, fields: &self.fields, ts: self.ts };
        let reply = load(ctx, &collection, old.as_ref(), base, &spec)?;
        if ctx.apply_version >= AWAITED_SINCE {
            serving::wait_for_collection(ctx.txn, collection.id)?;
        }
        Ok(reply)
    }
}

impl LoadPartitions {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>, numbered: bool) -> Result<LoadReply, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let requested = validate_partitions(ctx.txn, collection.id, &self.partitions)?;
        let old = LOADS.get(ctx.txn, &collection.id)?;
        if let Some(old) = &old
            && old.replicas.len() != self.replicas.len()
        {
            return Err(Rejection::ParameterUnexpected {
                expected: old.replicas.len().to_string(),
                actual: self.replicas.len().to_string(),
                detail: "can't change the replica number for loaded partitions".to_owned(),
            }
            .into());
        }
        let mut base = old.clone().unwrap_or(store::Load { r#type: LoadType::Partitions.into(), ..Default::default() });
        base.numbered |= numbered;
        let listed = base.partitions.iter().copied().collect::<BTreeSet<i64>>();
        base.partitions = match base.r#type() {
            LoadType::Collection => listed.difference(&requested).copied().collect(),
            _ => listed.union(&requested).copied().collect(),
        };
        load(
            ctx,
            &collection,
            old.as_ref(),
            base,
            &LoadSpec { replicas: &self.replicas, fields: &self.fields, ts: self.ts },
        )
    }
}

impl ReleaseCollection {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<LoadReply, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let changed = LOADS.get(ctx.txn, &collection.id)?.is_some();
        if changed {
            remove(ctx.txn, collection.id)?;
            ctx.events.push(Event::LoadEnded { collection_id: collection.id });
        }
        Ok(LoadReply::Released { changed })
    }
}

impl ReleasePartitions {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<LoadReply, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let released = validate_partitions(ctx.txn, collection.id, &self.partitions)?;
        let Some(mut row) = LOADS.get(ctx.txn, &collection.id)? else {
            return Ok(LoadReply::Released { changed: false });
        };
        let listed = row.partitions.iter().copied().collect::<BTreeSet<i64>>();
        let partitions: Vec<i64> = match row.r#type() {
            LoadType::Collection => listed.union(&released).copied().collect(),
            _ => listed.difference(&released).copied().collect(),
        };
        let changed = partitions != row.partitions;
        if changed {
            let loaded = released.into_iter().filter(|id| row.includes(*id));
            serving::unserved::on_release(ctx, collection.id, loaded.collect())?;
            row.partitions = partitions;
            row.updated_ts = row.updated_ts.max(self.ts);
            save_or_release(ctx, &row, collection.partitions)?;
        }
        Ok(LoadReply::Released { changed })
    }
}

/// The only apply version that sets `requested_ts`, to distinguish a request for partitions from other load changes.
const REQUESTED_TS_VERSION: u32 = 11;

/// The fields and replicas of a load.
struct LoadSpec<'a> {
    replicas: &'a [String],
    fields: &'a [i64],
    ts: u64,
}

/// Writes `row` with the given fields and replicas, if that changes anything.
fn load(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    old: Option<&store::Load>,
    mut row: store::Load,
    spec: &LoadSpec<'_>,
) -> Result<LoadReply, ApplyError> {
    if spec.replicas.is_empty() || spec.replicas.len() > MAX_REPLICAS {
        let detail = format!("the number of replicas must be in 1..={MAX_REPLICAS}, got {}", spec.replicas.len());
        return Err(Rejection::invalid(detail).into());
    }
    if row.partitions.len() > MAX_LOADED_PARTITIONS {
        let detail = format!("at most {MAX_LOADED_PARTITIONS} partitions of a collection may be loaded one by one");
        return Err(Rejection::invalid(detail).into());
    }
    pending_l0::check_no_pending_l0(ctx, collection, old.is_none())?;
    row.collection_id = collection.id;
    row.fields = validate_fields(ctx, collection, spec.fields)?;
    row.replicas = replicas::assign(ctx, std::mem::take(&mut row.replicas), spec.replicas)?;
    abort::clear_failure(ctx.txn, collection.id)?;
    if old == Some(&row) {
        return Ok(LoadReply::Loaded { changed: false });
    }
    if old.is_none() {
        row.created_ts = spec.ts;
    }
    row.updated_ts = row.updated_ts.max(spec.ts);
    let added = row
        .loaded_count(collection.partitions)
        .saturating_sub(old.map_or(0, |old| old.loaded_count(collection.partitions)));
    if added > 0 && ctx.apply_version == REQUESTED_TS_VERSION {
        row.requested_ts = row.updated_ts;
    }
    LOADS.put(ctx.txn, &collection.id, &row);
    serving::wait_for_partitions(ctx.txn, collection.id, added)?;
    if let Some(old) = old.filter(|_| added > 0 && ctx.apply_version >= LOAD_ABORT_SINCE) {
        abort::record_requested(ctx.txn, old, &row, collection.partitions)?;
    }
    if let Some(old) = old.filter(|_| ctx.apply_version >= AWAITED_SINCE) {
        serving::wait_for_replicas(ctx.txn, old, &row)?;
    }
    ctx.events.push(Event::LoadChanged { collection_id: collection.id });
    Ok(LoadReply::Loaded { changed: true })
}

/// Checks that every field exists and every vector field has an index.
fn validate_fields(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    fields: &[i64],
) -> Result<Vec<i64>, ApplyError> {
    let schema = collection.decoded_schema()?;
    let indexes = index::list(ctx.txn, collection.id)?;
    if indexes.is_empty() {
        return Err(Rejection::CollectionWithoutIndex { collection: collection.name.clone() }.into());
    }
    let fields = fields.iter().copied().collect::<BTreeSet<i64>>();
    let mut unindexed = Vec::new();
    for &id in &fields {
        let Some(field) = schema::find_field(&schema, id) else {
            return Err(Rejection::FieldNotFound { field: id.to_string() }.into());
        };
        if is_vector_field(field) && !indexes.iter().any(|index| index.field_id == id) {
            unindexed.push(field.name.as_str());
        }
    }
    if !unindexed.is_empty() {
        let detail =
            format!("there is no vector index on field: [{}], please create index firstly", unindexed.join(" "));
        return Err(Rejection::invalid(detail).into());
    }
    Ok(fields.into_iter().collect())
}

/// Returns the partitions, all of which must exist.
fn validate_partitions(txn: &Txn<'_>, collection_id: i64, partitions: &[i64]) -> Result<BTreeSet<i64>, ApplyError> {
    if partitions.is_empty() {
        return Err(Rejection::ParameterUnexpected {
            expected: "any partition".to_owned(),
            actual: "empty partition list".to_owned(),
            detail: String::new(),
        }
        .into());
    }
    let partitions = partitions.iter().copied().collect::<BTreeSet<i64>>();
    for &id in &partitions {
        if PARTITIONS.get(txn, &(collection_id, id))?.is_none() {
            return Err(Rejection::PartitionNotFound { partition: id.to_string() }.into());
        }
    }
    Ok(partitions)
}

/// Saves a load after partitions were removed, or ends it if none is left. `count` is the collection's partition count.
fn save_or_release(ctx: &mut CommandContext<'_, '_>, row: &store::Load, count: u32) -> io::Result<()> {
    let collection_id = row.collection_id;
    let is_empty = match row.r#type() {
        LoadType::Collection => row.partitions.len() >= count as usize,
        _ => row.partitions.is_empty(),
    };
    if is_empty {
        remove(ctx.txn, collection_id)?;
        ctx.events.push(Event::LoadEnded { collection_id });
    } else {
        LOADS.put(ctx.txn, &collection_id, row);
        ctx.events.push(Event::LoadChanged { collection_id });
    }
    Ok(())
}

/// Adds a new partition to a load of type `Partitions`. A load of the whole collection includes it implicitly.
pub(crate) fn add_partition(txn: &mut Txn<'_>, collection_id: i64, partition_id: i64) -> io::Result<()> {
    let Some(mut row) = LOADS.get(txn, &collection_id)? else { return Ok(()) };
    if !row.includes(partition_id) && row.partitions.len() < MAX_LOADED_PARTITIONS {
        row.partitions.insert(row.partitions.partition_point(|id| *id < partition_id), partition_id);
        LOADS.put(txn, &collection_id, &row);
    }
    Ok(())
}

/// Removes a dropped partition, which was not loaded, from the load. `collection.partitions` already excludes it.
pub(crate) fn remove_partition(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    partition_id: i64,
) -> io::Result<()> {
    let Some(mut row) = LOADS.get(ctx.txn, &collection.id)? else { return Ok(()) };
    if let Ok(index) = row.partitions.binary_search(&partition_id) {
        row.partitions.remove(index);
        save_or_release(ctx, &row, collection.partitions)?;
    }
    Ok(())
}

/// Deletes the load when the collection is released or dropped.
pub(crate) fn remove(txn: &mut Txn<'_>, collection_id: i64) -> io::Result<()> {
    LOADS.delete(txn, &collection_id);
    SERVINGS.delete_if_exists(txn, &collection_id)
}

impl store::Load {
    pub fn includes(&self, partition_id: i64) -> bool {
        let listed = self.partitions.binary_search(&partition_id).is_ok();
        match self.r#type() {
            LoadType::Collection => !listed,
            _ => listed,
        }
    }

    pub fn includes_any(&self, partition_ids: &[i64]) -> bool {
        partition_ids.iter().any(|id| self.includes(*id))
    }

    /// Returns how many of the collection's `total` partitions are loaded.
    pub fn loaded_count(&self, total: u32) -> u32 {
        let listed = u32::try_from(self.partitions.len()).unwrap_or(u32::MAX);
        match self.r#type() {
            LoadType::Collection => total.saturating_sub(listed),
            _ => listed,
        }
    }
}
