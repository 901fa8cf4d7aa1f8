//! The replicas of a load. A replica keeps its id as long as it is in some resource group.

use crate::pb::store;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::id;
use crate::state::tables::LOADS;

/// Returns a replica for each of `groups`. Existing replicas stay if their group is requested; the others get new ids.
pub(super) fn chosen(
    ctx: &mut CommandContext<'_, '_>,
    mut present: Vec<store::Replica>,
    groups: &[String],
) -> Result<Vec<store::Replica>, Refusal> {
    let mut chosen = Vec::with_capacity(groups.len());
    for group in groups {
        match present.iter().position(|replica| replica.resource_group == *group) {
            Some(at) => chosen.push(present.remove(at)),
            None => chosen.push(store::Replica { id: id::take(ctx, 1)?, resource_group: group.clone() }),
        }
    }
    Ok(chosen)
}

/// Sets one replica for each of `groups`. Surplus replicas move to groups without one, and the rest are removed.
/// Returns false if nothing changed or the collection is not loaded.
pub(in crate::state) fn change_replicas(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    groups: &[String],
    ts: u64,
) -> Result<bool, Refusal> {
    let Some(mut row) = LOADS.get(ctx.txn, &collection_id)? else { return Ok(false) };
    let old = row.replicas.clone();
    let mut open: Vec<&String> = groups.iter().collect();
    let mut surplus = Vec::new();
    let mut chosen = Vec::with_capacity(groups.len());
    for replica in std::mem::take(&mut row.replicas) {
        match open.iter().position(|group| **group == replica.resource_group) {
            Some(at) => {
                open.remove(at);
                chosen.push(replica);
            }
            None => surplus.push(replica),
        }
    }
    let mut surplus = surplus.into_iter();
    for group in open {
        let id = match surplus.next() {
            Some(replica) => replica.id,
            None => id::take(ctx, 1)?,
        };
        chosen.push(store::Replica { id, resource_group: group.clone() });
    }
    if chosen == old {
        return Ok(false);
    }
    row.replicas = chosen;
    row.updated_ts = row.updated_ts.max(ts);
    LOADS.put(ctx.txn, &collection_id, &row);
    ctx.events.push(Event::LoadChanged { collection_id });
    Ok(true)
}
