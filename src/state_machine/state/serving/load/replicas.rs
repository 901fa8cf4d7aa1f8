//! Assigns the replicas of a load to resource groups, reusing existing replica ids where possible.

use super::allowed_groups;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::engine::limits::MAX_REPLICAS;
use crate::state::engine::tables::LOADS;
use crate::state::serving::group;
use crate::state::serving::placement::GroupMap;
use crate::state::{ApplyError, CommandContext, Event};

pub(super) fn check_count(count: usize) -> Result<(), Rejection> {
    if (1..=MAX_REPLICAS).contains(&count) {
        return Ok(());
    }
    Err(Rejection::invalid(format!("the number of replicas must be in 1..={MAX_REPLICAS}, got {count}")))
}

pub(super) fn check_groups(groups: &[String], all_groups: &GroupMap) -> Result<(), Rejection> {
    match groups.iter().find(|name| !all_groups.contains_key(*name)) {
        Some(unknown) => Err(Rejection::ResourceGroupNotFound { group: unknown.clone() }),
        None => Ok(()),
    }
}

/// Returns a replica for each of `groups`. Reuses an existing replica of that group, or else allocates a new id.
pub(super) fn assign(
    ctx: &mut CommandContext<'_, '_>,
    mut existing: Vec<store::Replica>,
    groups: &[String],
) -> Result<Vec<store::Replica>, ApplyError> {
    let mut replicas = Vec::with_capacity(groups.len());
    for group in groups {
        match existing.iter().position(|replica| replica.resource_group == *group) {
            Some(index) => replicas.push(existing.remove(index)),
            None => replicas.push(store::Replica { id: id::alloc(ctx, 1)?, resource_group: group.clone() }),
        }
    }
    Ok(replicas)
}

/// Sets one replica for each of `groups`. Surplus replicas move to groups without one, and the rest are removed.
/// Returns false if nothing changed or the collection is not loaded.
pub(super) fn change(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    groups: &[String],
    ts: u64,
) -> Result<bool, ApplyError> {
    let Some(mut row) = LOADS.get(ctx.txn, &collection_id)? else { return Ok(false) };
    let old = row.replicas.clone();
    let mut unfilled: Vec<&String> = groups.iter().collect();
    let mut surplus = Vec::new();
    let mut replicas = Vec::with_capacity(groups.len());
    for replica in std::mem::take(&mut row.replicas) {
        match unfilled.iter().position(|group| **group == replica.resource_group) {
            Some(index) => {
                unfilled.remove(index);
                replicas.push(replica);
            }
            None => surplus.push(replica),
        }
    }
    let mut surplus = surplus.into_iter();
    for group in unfilled {
        let id = match surplus.next() {
            Some(replica) => replica.id,
            None => id::alloc(ctx, 1)?,
        };
        replicas.push(store::Replica { id, resource_group: group.clone() });
    }
    if replicas == old {
        return Ok(false);
    }
    row.replicas = replicas;
    row.updated_ts = row.updated_ts.max(ts);
    LOADS.put(ctx.txn, &collection_id, &row);
    ctx.events.push(Event::LoadChanged { collection_id });
    Ok(true)
}

/// Like [`change`], for groups that are not validated yet.
pub(crate) fn check_and_change(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    groups: &[String],
    ts: u64,
) -> Result<bool, ApplyError> {
    check_groups(groups, &group::all(ctx.txn)?)?;
    check_count(groups.len())?;
    let database = allowed_groups::database_of(ctx.txn, collection_id)?;
    allowed_groups::check(ctx.txn, &database, groups.iter().map(String::as_str))?;
    change(ctx, collection_id, groups, ts)
}
