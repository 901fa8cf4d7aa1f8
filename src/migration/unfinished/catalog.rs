//! Applies Milvus' unfinished broadcasts for databases, aliases, indexes and bulk imports to an overlay of its keys.

use prost::Message as _;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::etcd_meta::{AliasInfo, AliasState, DatabaseInfo, DatabaseState};
use roost_state_machine::pb::index::FieldIndex;
use roost_state_machine::pb::messages::{
    AlterAliasMessageHeader, AlterDatabaseMessageBody, AlterDatabaseMessageHeader, AlterIndexMessageBody,
    AlterIndexMessageHeader, CreateDatabaseMessageBody, CreateDatabaseMessageHeader, CreateIndexMessageBody,
    CreateIndexMessageHeader, DropAliasMessageHeader, DropDatabaseMessageHeader, DropIndexMessageHeader,
};
use roost_state_machine::pb::store::ImportMessage;
use roost_state_machine::state::{DEFAULT_DATABASE, physical_ms};

use super::overlay::Overlay;
use super::task::{Outcome, Task};
use crate::catalog::path;
use crate::data::path::IMPORT_JOBS;
use crate::{MigrationReport, Result};

const NANOS_PER_MS: u64 = 1_000_000;

fn get_database(keys: &Overlay<'_>, id: i64) -> Result<Option<DatabaseInfo>> {
    keys.get(&path::database(id))?.map(|entry| entry.decode()).transpose()
}

/// Collections that predate databases in Milvus have no database id, and belong to the default database.
pub(super) fn database_name(keys: &Overlay<'_>, id: i64) -> Result<String> {
    Ok(get_database(keys, id)?.map_or_else(|| DEFAULT_DATABASE.to_owned(), |info| info.name))
}

pub(super) fn create_database(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let CreateDatabaseMessageHeader { db_name, db_id } = task.header()?;
    let CreateDatabaseMessageBody { properties } = task.body()?;
    put_database(keys, task, db_id, db_name, properties)
}

pub(super) fn alter_database(keys: &mut Overlay<'_>, task: &Task, report: &mut MigrationReport) -> Result<Outcome> {
    let AlterDatabaseMessageHeader { db_name, db_id } = task.header()?;
    let AlterDatabaseMessageBody { properties, alter_load_config } = task.body()?;
    if alter_load_config.is_some() {
        warn_stale_replicas(&format!("the database {db_name}"), report);
    }
    put_database(keys, task, db_id, db_name, properties)
}

/// Milvus updates the affected loads in separate broadcasts, which may not have started.
pub(super) fn warn_stale_replicas(subject: &str, report: &mut MigrationReport) {
    report.unfinished.add(format!(
        "loads may still have their old replicas, although the properties of {subject} ask for others: check them \
         with `roostctl replica list`"
    ));
}

fn put_database(
    keys: &mut Overlay<'_>,
    task: &Task,
    id: i64,
    name: String,
    properties: Vec<KeyValuePair>,
) -> Result<Outcome> {
    let outcome = Outcome::Finished(format!("the database {name}"));
    let new = DatabaseInfo {
        id,
        name,
        state: DatabaseState::DatabaseCreated.into(),
        created_time: physical_ms(task.timestamp()).saturating_mul(NANOS_PER_MS),
        ..DatabaseInfo::default()
    };
    let info = DatabaseInfo { properties, ..get_database(keys, id)?.unwrap_or(new) };
    keys.put(&path::database(id), info.encode_to_vec());
    Ok(outcome)
}

pub(super) fn drop_database(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropDatabaseMessageHeader { db_name, db_id } = task.header()?;
    keys.remove(&path::database(db_id));
    Ok(Outcome::Finished(format!("the database {db_name}")))
}

pub(super) fn alter_alias(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let AlterAliasMessageHeader { db_id, collection_id, alias, .. } = task.header()?;
    let outcome = remove_alias(keys, db_id, &alias);
    let path = path::alias(db_id, &alias);
    let state = AliasState::AliasCreated.into();
    let info = AliasInfo { alias_name: alias, collection_id, created_time: task.timestamp(), state, db_id };
    keys.put(&path, info.encode_to_vec());
    Ok(outcome)
}

pub(super) fn drop_alias(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropAliasMessageHeader { db_id, alias, .. } = task.header()?;
    Ok(remove_alias(keys, db_id, &alias))
}

fn remove_alias(keys: &mut Overlay<'_>, database_id: i64, name: &str) -> Outcome {
    keys.remove(&path::alias(database_id, name));
    keys.remove(&format!("{}{name}", path::OLD_ALIASES));
    keys.remove(&format!("{}{name}", path::OLDEST_ALIASES));
    Outcome::Finished(format!("the alias {name}"))
}

pub(super) fn create_index(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let CreateIndexMessageHeader { collection_id, index_id, .. } = task.header()?;
    let index = task.required(task.body::<CreateIndexMessageBody>()?.field_index, "index")?;
    keys.put(&path::index(collection_id, index_id), index.encode_to_vec());
    Ok(index_outcome(collection_id, &[index_id]))
}

pub(super) fn alter_index(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let AlterIndexMessageHeader { collection_id, index_ids } = task.header()?;
    for index in task.body::<AlterIndexMessageBody>()?.field_indexes {
        let id = task.required(index.index_info.as_ref(), "index")?.index_id;
        keys.put(&path::index(collection_id, id), index.encode_to_vec());
    }
    Ok(index_outcome(collection_id, &index_ids))
}

/// A message without ids drops all indexes of the collection.
pub(super) fn drop_index(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropIndexMessageHeader { collection_id, index_ids } = task.header()?;
    let dropped = drop_indexes(keys, collection_id, |id, _| index_ids.is_empty() || index_ids.contains(&id))?;
    Ok(index_outcome(collection_id, &dropped))
}

/// Drops the indexes for which `should_drop(index_id, field_id)` is true, and returns their ids.
pub(super) fn drop_indexes(
    keys: &mut Overlay<'_>,
    collection_id: i64,
    should_drop: impl Fn(i64, i64) -> bool,
) -> Result<Vec<i64>> {
    let mut dropped = Vec::new();
    for entry in keys.list(&path::children(path::INDEXES, collection_id))? {
        let [id] = entry.ids()?;
        let index: FieldIndex = entry.decode()?;
        if should_drop(id, index.index_info.as_ref().map_or(0, |info| info.field_id)) {
            keys.put(&path::index(collection_id, id), FieldIndex { deleted: true, ..index }.encode_to_vec());
            dropped.push(id);
        }
    }
    Ok(dropped)
}

fn index_outcome(collection_id: i64, ids: &[i64]) -> Outcome {
    Outcome::Finished(format!("the indexes {ids:?} in the collection {collection_id}"))
}

/// Discards the broadcast unless its job exists. That is safe: nodes ignore the message, which only gives the job its
/// timestamp, and the client has not received the job id yet.
pub(super) fn bulk_import(keys: &Overlay<'_>, task: &Task) -> Result<Outcome> {
    let ImportMessage { job_id, collection_name, .. } = task.body()?;
    let subject = format!("the import job {job_id} in the collection {collection_name}");
    Ok(match keys.get(&format!("{IMPORT_JOBS}{job_id}"))? {
        Some(_) => Outcome::Finished(format!("the submission of {subject}")),
        None => Outcome::Discarded(subject),
    })
}
