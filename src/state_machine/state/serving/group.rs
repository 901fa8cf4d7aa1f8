//! Reads and writes the resource groups. Each command on them reads all groups and nodes, and so is long-running.

use std::collections::BTreeMap;
use std::io;

use roost_machine::kv::Read;

use super::Recorded;
use super::placement::{GroupMap, place_nodes};
use crate::state::catalog::memory;
use crate::state::cluster::worker;
use crate::state::engine::tables::{LOADS, RESOURCE_GROUPS};
use crate::state::{ApplyError, CommandContext, Event};

const PAGE_SIZE: usize = 1024;

fn stored_groups(read: &dyn Read) -> io::Result<GroupMap> {
    Ok(RESOURCE_GROUPS.page(read, &(), None, usize::MAX)?.into_iter().collect())
}

/// Returns the groups with their current nodes.
pub fn all(read: &dyn Read) -> io::Result<GroupMap> {
    let mut groups = stored_groups(read)?;
    place_nodes(&mut groups, &worker::all(read)?);
    Ok(groups)
}

/// Whether the stored node placement is stale. Nothing needs to be stored while there is only the default group.
pub fn needs_placement(read: &dyn Read) -> io::Result<bool> {
    let stored = stored_groups(read)?;
    let current = all(read)?;
    Ok(stored != current && !(stored.is_empty() && current.len() == 1))
}

/// Places the live nodes into the `updated` groups, or else into the stored ones, and writes the result.
pub(super) fn save(ctx: &mut CommandContext<'_, '_>, updated: Option<GroupMap>) -> Result<Recorded, ApplyError> {
    let old = stored_groups(ctx.txn)?;
    if let Some(updated) = &updated {
        let [before, after] = [&all(ctx.txn)?, updated].map(|groups| groups.values().map(memory::group_size).sum());
        memory::GROUPS.check_growth(ctx.rules, before, after)?;
    }
    let mut groups = updated.unwrap_or_else(|| old.clone());
    place_nodes(&mut groups, &worker::all(ctx.txn)?);
    if groups == old {
        return Ok(Recorded { changed: false });
    }
    for name in old.keys().filter(|name| !groups.contains_key(*name)) {
        RESOURCE_GROUPS.delete(ctx.txn, name);
    }
    for (name, group) in &groups {
        if old.get(name) != Some(group) {
            RESOURCE_GROUPS.put(ctx.txn, name, group);
        }
    }
    ctx.events.push(Event::ServingChanged { collection_id: Event::CLUSTER_WIDE });
    Ok(Recorded { changed: true })
}

/// Returns the number of replicas in the group, by collection.
pub fn replica_counts(read: &dyn Read, name: &str) -> io::Result<BTreeMap<i64, i32>> {
    let mut after = None;
    let mut counts = BTreeMap::new();
    loop {
        let page = LOADS.page(read, &(), after.as_ref(), PAGE_SIZE)?;
        let Some((last, _)) = page.last() else { return Ok(counts) };
        after = Some(*last);
        for (id, load) in page {
            let count = load.replicas.iter().filter(|replica| replica.resource_group == name).count();
            if count > 0 {
                counts.insert(id, i32::try_from(count).unwrap_or(i32::MAX));
            }
        }
    }
}
