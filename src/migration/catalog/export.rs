//! Exports databases, collections, partitions, aliases and index definitions in the format of Milvus 2.6.20.

use prost::Message;
use roost_state_machine::limits::LIST_PAGE_SIZE;
use roost_state_machine::pb::common::KeyDataPair;
use roost_state_machine::pb::etcd_meta::{
    AliasInfo, CollectionInfo, CollectionShardInfo, CollectionState, DatabaseInfo, DatabaseState, PartitionInfo,
};
use roost_state_machine::pb::index::{FieldIndex, IndexInfo};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store::{self, DroppedState};
use roost_state_machine::state::undrop::UndropView;
use roost_state_machine::state::{DEFAULT_DATABASE, DEFAULT_DATABASE_ID, View, to_pairs};

use super::{NS_PER_MS, path};
use crate::{KvSink, MigrationReport, Result};

pub(crate) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    for row in view.databases(None, usize::MAX)? {
        put_database(view, &row, sink, report)?;
    }
    for (_, id) in view.dropping(None, usize::MAX)? {
        export_dropped(sink, id)?;
        let outcome = "Milvus' garbage collection removes its segments and files";
        report.unfinished.add(format!("the collection with id {id} is being dropped: {outcome}"));
    }
    for row in UndropView::new(view.as_ref()).page(None, usize::MAX)? {
        let label = format!("dropped collection {}.{} (id {})", row.database, row.name, row.id);
        if row.is_undropping() {
            report.refusals.add(format!("{label} is being undropped: wait until that has finished"));
        } else if row.state() == DroppedState::Kept {
            report.discard(format!("{label} can no longer be undropped"));
        }
    }
    Ok(())
}

/// Writes a placeholder for a dropped collection, because Milvus garbage-collects only segments of listed collections.
/// Milvus then deletes the key and all grants on its name. The real name may be in use again, so a dummy name is used.
pub(crate) fn export_dropped(sink: &mut KvSink<'_>, id: i64) -> Result<()> {
    let schema = CollectionSchema {
        name: format!("dropped-{id}"),
        db_name: DEFAULT_DATABASE.to_owned(),
        ..CollectionSchema::default()
    };
    let info = CollectionInfo {
        id,
        db_id: DEFAULT_DATABASE_ID,
        schema: Some(schema),
        state: CollectionState::CollectionDropping.into(),
        ..CollectionInfo::default()
    };
    sink.put(&path::collection(DEFAULT_DATABASE_ID, id), info.encode_to_vec())
}

fn put_database(
    view: &View<'_>,
    row: &store::Database,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<()> {
    if row.ceilings.is_some() {
        report.changed.add(format!("database {} loses its ceilings, which Milvus cannot hold", row.name));
    }
    let info = DatabaseInfo {
        tenant_id: String::new(),
        name: row.name.clone(),
        id: row.id,
        state: DatabaseState::DatabaseCreated.into(),
        created_time: row.created_utc_ms().saturating_mul(NS_PER_MS),
        properties: to_pairs(&row.properties),
    };
    sink.put(&path::database(row.id), info.encode_to_vec())?;
    report.count("databases");
    let mut after: Option<String> = None;
    loop {
        let page = view.collections(row.id, after.as_deref(), LIST_PAGE_SIZE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.name.clone());
        for collection in &page {
            put_collection(&row.name, collection, sink, report)?;
            put_partitions(view, collection, sink, report)?;
            put_aliases(view, collection, sink, report)?;
            put_indexes(view, collection.id, sink, report)?;
        }
    }
}

fn put_collection(
    database: &str,
    row: &store::Collection,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<()> {
    let schema = row.decoded_schema()?;
    for field in &schema.fields {
        sink.put(&path::field(row.id, field.field_id), field.encode_to_vec())?;
    }
    for field in &schema.struct_array_fields {
        sink.put(&path::struct_field(row.id, field.field_id), field.encode_to_vec())?;
    }
    for function in &schema.functions {
        sink.put(&path::function(row.id, function.id), function.encode_to_vec())?;
    }
    let base_schema = CollectionSchema {
        name: row.name.clone(),
        db_name: database.to_owned(),
        version: row.schema_version,
        fields: Vec::new(),
        struct_array_fields: Vec::new(),
        functions: Vec::new(),
        properties: Vec::new(),
        ..schema
    };
    let info = CollectionInfo {
        id: row.id,
        db_id: row.database_id,
        schema: Some(base_schema),
        create_time: row.created_ts,
        update_timestamp: row.updated_ts,
        virtual_channel_names: row.vchannels.clone(),
        physical_channel_names: row.pchannels.clone(),
        shards_num: i32::try_from(row.shards).unwrap_or(i32::MAX),
        shard_infos: vec![CollectionShardInfo { last_truncate_time_tick: row.truncated_ts }; row.vchannels.len()],
        start_positions: start_positions(row),
        consistency_level: row.consistency,
        properties: to_pairs(&row.properties),
        ..CollectionInfo::default()
    };
    if !row.created_by.is_empty() {
        report.skip("creators of collections, which Milvus does not record");
    }
    report.count("collections");
    sink.put(&path::collection(row.database_id, row.id), info.encode_to_vec())
}

fn start_positions(row: &store::Collection) -> Vec<KeyDataPair> {
    let positions = row.vchannels.iter().zip(&row.pchannels).filter_map(|(vchannel, pchannel)| {
        let start = row.start_positions.iter().find(|start| start.channel_name == *vchannel)?;
        Some(KeyDataPair { key: pchannel.clone(), data: start.msg_id.clone() })
    });
    positions.collect()
}

fn put_partitions(
    view: &View<'_>,
    row: &store::Collection,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<()> {
    for store::Partition { id, collection_id, name, created_ts, state } in view.partitions_of(row)? {
        let info = PartitionInfo {
            partition_id: id,
            partition_name: name,
            partition_created_timestamp: created_ts,
            collection_id,
            state,
        };
        sink.put(&path::partition(collection_id, id), info.encode_to_vec())?;
        report.count("partitions");
    }
    Ok(())
}

/// Roost does not record when an alias was created, and Milvus does not use the time.
fn put_aliases(
    view: &View<'_>,
    row: &store::Collection,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<()> {
    for alias_name in view.aliases_of(row)? {
        let info = AliasInfo { alias_name, collection_id: row.id, db_id: row.database_id, ..AliasInfo::default() };
        sink.put(&path::alias(row.database_id, &info.alias_name), info.encode_to_vec())?;
        report.count("aliases");
    }
    Ok(())
}

fn put_indexes(view: &View<'_>, collection_id: i64, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    for row in view.indexes_with_successors(collection_id)? {
        if row.replaces().is_some() {
            report.skip("unfinished replacements of indexes, whose old indexes stay");
            continue;
        }
        let info = IndexInfo {
            collection_id,
            field_id: row.field_id,
            index_name: row.name,
            index_id: row.id,
            type_params: to_pairs(&row.type_params),
            index_params: to_pairs(&row.index_params),
            user_index_params: to_pairs(&row.user_params),
            is_auto_index: row.is_auto,
            ..IndexInfo::default()
        };
        let stored = FieldIndex { index_info: Some(info), deleted: false, create_time: row.created_ts };
        sink.put(&path::index(collection_id, row.id), stored.encode_to_vec())?;
        report.count("indexes");
    }
    Ok(())
}
