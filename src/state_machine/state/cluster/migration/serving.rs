//! Writes the resource groups and loads migrated from Milvus. Only in a live move do they keep their nodes.

use crate::error::Rejection;
use crate::pb::migration::Import;
use crate::pb::migration::serving_record::Kind;
use crate::pb::migration::{Load, ServingRecord};
use crate::pb::store;
use crate::state::catalog::collection;
use crate::state::cluster::id;
use crate::state::engine::limits::{MAX_LOADED_PARTITIONS, MAX_NAME_BYTES, MAX_REPLICAS, MAX_RESOURCE_GROUPS};
use crate::state::engine::tables::{LOADS, PARTITIONS, RESOURCE_GROUPS, SERVINGS};
use crate::state::{ApplyError, CommandContext, DEFAULT_GROUP, LOGICAL_BITS};

/// Lower than any target version that a leader creates.
const MIGRATED_TARGET: i64 = 1;

impl ServingRecord {
    /// Runs the checks that need no state, so that `roostctl` can reject a bad record before it sends anything.
    pub fn validate(&self) -> Result<(), Rejection> {
        match &self.kind {
            Some(Kind::Groups(list)) => check_groups(&list.groups),
            Some(Kind::Load(Load { row: Some(row), .. })) => check_load(row),
            _ => Err(Rejection::invalid("the record is empty")),
        }
    }
}

fn check_groups(groups: &[store::ResourceGroup]) -> Result<(), Rejection> {
    if groups.len() > MAX_RESOURCE_GROUPS {
        return Err(Rejection::invalid(format!("a cluster has at most {MAX_RESOURCE_GROUPS} resource groups")));
    }
    if groups.iter().any(|group| !(1..=MAX_NAME_BYTES).contains(&group.name.len())) {
        return Err(Rejection::invalid(format!("the name of a resource group has 1 to {MAX_NAME_BYTES} bytes")));
    }
    Ok(())
}

fn check_load(row: &store::Load) -> Result<(), Rejection> {
    if !(1..=MAX_REPLICAS).contains(&row.replicas.len()) {
        return Err(Rejection::invalid(format!("a load has 1 to {MAX_REPLICAS} replicas")));
    }
    if row.partitions.len() > MAX_LOADED_PARTITIONS {
        return Err(Rejection::invalid(format!("at most {MAX_LOADED_PARTITIONS} partitions are loaded one by one")));
    }
    if ![&row.partitions, &row.fields].iter().all(|ids| ids.is_sorted_by(|prev, next| prev < next)) {
        return Err(Rejection::invalid("the partitions and the fields of a load must ascend"));
    }
    Ok(())
}

pub(super) fn put(ctx: &mut CommandContext<'_, '_>, import: &Import, record: ServingRecord) -> Result<(), ApplyError> {
    record.validate()?;
    match record.kind {
        Some(Kind::Groups(list)) => list.groups.into_iter().try_for_each(|group| put_group(ctx, import, group)),
        Some(Kind::Load(load)) => put_load(ctx, import, load),
        None => Ok(()),
    }
}

fn put_group(ctx: &mut CommandContext<'_, '_>, import: &Import, group: store::ResourceGroup) -> Result<(), ApplyError> {
    if RESOURCE_GROUPS.get(ctx.txn, &group.name)?.is_some() {
        return Err(Rejection::ResourceGroupExists { group: group.name }.into());
    }
    let row = if import.is_live { group } else { store::ResourceGroup { nodes: Vec::new(), ..group } };
    RESOURCE_GROUPS.put(ctx.txn, &row.name, &row);
    Ok(())
}

fn put_load(ctx: &mut CommandContext<'_, '_>, import: &Import, load: Load) -> Result<(), ApplyError> {
    let mut row = load.row.unwrap_or_default();
    if import.is_live {
        // A leader keeps its versions above the load's time, and the nodes ignore those below Milvus' clock.
        let ts = import.counters.unwrap_or_default().tso_bound_ms << LOGICAL_BITS;
        row = store::Load { is_adopted: true, created_ts: ts, updated_ts: ts, ..row };
    }
    let collection = collection::find_by_id(ctx.txn, row.collection_id)?;
    if LOADS.get(ctx.txn, &collection.id)?.is_some() {
        return Err(Rejection::invalid(format!("collection {} is loaded twice", collection.id)).into());
    }
    let ids = PARTITIONS.page(ctx.txn, &collection.id, None, usize::MAX)?;
    let ids: Vec<i64> = ids.into_iter().map(|((_, id), _)| id).collect();
    if let Some(unknown) = row.partitions.iter().find(|id| ids.binary_search(id).is_err()) {
        return Err(Rejection::PartitionNotFound { partition: unknown.to_string() }.into());
    }
    for replica in &mut row.replicas {
        prepare_replica(ctx, replica)?;
    }
    LOADS.put(ctx.txn, &collection.id, &row);
    let partitions = ids.into_iter().filter(|id| row.includes(*id)).collect();
    let mut serving = load.was_complete.then(|| build_serving(&collection, partitions));
    if import.is_live {
        let serving = serving.get_or_insert(store::Serving { collection_id: collection.id, ..Default::default() });
        serving.replicas = load.replicas;
    }
    if let Some(serving) = serving {
        SERVINGS.put(ctx.txn, &collection.id, &serving);
    }
    Ok(())
}

fn prepare_replica(ctx: &mut CommandContext<'_, '_>, replica: &mut store::Replica) -> Result<(), ApplyError> {
    let group = &replica.resource_group;
    if group != DEFAULT_GROUP && RESOURCE_GROUPS.get(ctx.txn, group)?.is_none() {
        return Err(Rejection::ResourceGroupNotFound { group: group.clone() }.into());
    }
    if replica.id == 0 {
        replica.id = id::alloc(ctx, 1)?;
    }
    Ok(())
}

fn build_serving(collection: &store::Collection, partitions: Vec<i64>) -> store::Serving {
    let mut channels = collection.vchannels.clone();
    channels.sort();
    let collection_id = collection.id;
    store::Serving { collection_id, target_version: MIGRATED_TARGET, channels, partitions, ..Default::default() }
}
