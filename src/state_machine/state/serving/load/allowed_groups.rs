//! Which resource groups a database may use. One whose ceiling lists groups is confined to them. Any other may use the
//! default group, and those that no database lists. Every command keeps all replicas within these rules.

use std::io;

use roost_machine::kv::Read;

use super::replicas;
use super::settings::{self, ClusterReplicas};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::catalog::property::Properties;
use crate::state::engine::clock::LOGICAL_BITS;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{COLLECTIONS, DATABASES, GROUP_DATABASES, LOADS};
use crate::state::{ApplyError, CommandContext, DEFAULT_GROUP};

/// Returns the id of a database whose ceiling lists the group.
pub(crate) fn listing_database(read: &dyn Read, group: &str) -> io::Result<Option<i64>> {
    Ok(GROUP_DATABASES.page(read, &KeyName::from(group.to_owned()), None, 1)?.pop().map(|((_, id), _)| id))
}

pub(crate) fn is_allowed(read: &dyn Read, database: &store::Database, group: &str) -> io::Result<bool> {
    match database.own_groups() {
        [] => Ok(group == DEFAULT_GROUP || listing_database(read, group)?.is_none()),
        own => Ok(own.iter().any(|other| other == group)),
    }
}

/// Fails if the database may not use one of the groups.
pub(crate) fn check<'g>(
    read: &dyn Read,
    database: &store::Database,
    groups: impl IntoIterator<Item = &'g str>,
) -> Result<(), ApplyError> {
    for group in groups {
        if !is_allowed(read, database, group)? {
            let reason = match database.own_groups() {
                [] => "the operator has reserved it for other databases".to_owned(),
                own => format!("the operator has given it only {}", own.join(", ")),
            };
            let group = name::truncate(group);
            let detail = format!("database {} may not use the resource group {group}: {reason}", database.name);
            return Err(Rejection::NotPermitted { detail }.into());
        }
    }
    Ok(())
}

/// Fails if properties name a group that the database may not use.
pub(crate) fn check_properties(
    read: &dyn Read,
    database: &store::Database,
    set: &Properties,
) -> Result<(), ApplyError> {
    check(read, database, settings::named_groups(set).filter(|group| *group != DEFAULT_GROUP))
}

/// Replaces each group that the database may not use: by its own least used one, or else by the default group.
pub(super) fn confine(read: &dyn Read, database: &store::Database, mut groups: Vec<String>) -> io::Result<Vec<String>> {
    for index in 0..groups.len() {
        if !is_allowed(read, database, &groups[index])? {
            let own = database.own_groups().iter().min_by_key(|own| groups.iter().filter(|used| used == own).count());
            groups[index] = own.map_or(DEFAULT_GROUP, String::as_str).to_owned();
        }
    }
    Ok(groups)
}

/// Returns the groups for the replicas of a new load. The default group and those of the cluster's settings are not the
/// user's choice, so they are replaced where any other is rejected.
pub fn place(
    read: &dyn Read,
    database: &store::Database,
    groups: Vec<String>,
    cluster: &ClusterReplicas,
) -> Result<Vec<String>, ApplyError> {
    let chosen = groups.iter().filter(|group| *group != DEFAULT_GROUP && !cluster.settings.groups.contains(group));
    check(read, database, chosen.map(String::as_str))?;
    Ok(confine(read, database, groups)?)
}

/// Moves the replicas of a load out of the groups that its database may not use.
pub(crate) fn move_replicas(
    ctx: &mut CommandContext<'_, '_>,
    database: &store::Database,
    load: &store::Load,
) -> Result<(), ApplyError> {
    let current = Vec::from_iter(load.replicas.iter().map(|replica| replica.resource_group.clone()));
    let allowed = confine(ctx.txn, database, current.clone())?;
    if allowed != current {
        replicas::change(ctx, load.collection_id, &allowed, ctx.now_ms << LOGICAL_BITS)?;
    }
    Ok(())
}

/// Does that for all loads, because a reservation also concerns the other databases.
pub(crate) fn move_all_replicas(ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
    for (id, load) in LOADS.page(ctx.txn, &(), None, usize::MAX)? {
        let database = database_of(ctx.txn, id)?;
        move_replicas(ctx, &database, &load)?;
    }
    Ok(())
}

pub(crate) fn database_of(read: &dyn Read, collection_id: i64) -> io::Result<store::Database> {
    DATABASES.get_or_default(read, &COLLECTIONS.get_or_default(read, &collection_id)?.database_id)
}
