//! Converts catalog rows to RPC responses.

use std::io;

use roost_state_machine::pb::common::{KeyDataPair, Status};
use roost_state_machine::pb::milvus::{DescribeCollectionResponse, ShowCollectionsResponse, ShowPartitionsResponse};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store;
use roost_state_machine::state::{View, hidden_outputs, physical_ms, to_pairs};

/// Builds the full description of a collection. Milvus components expect the collection's properties and database name
/// inside the schema, so both are added to the stored schema.
pub fn collection(
    view: &View<'_>,
    row: store::Collection,
    database: &store::Database,
) -> io::Result<DescribeCollectionResponse> {
    let schema = row.decoded_schema()?;
    let aliases = view.aliases_of(&row)?;
    let start_positions = row.pchannels.iter().zip(&row.vchannels).filter_map(|(pchannel, vchannel)| {
        let start = row.start_positions.iter().find(|position| position.channel_name == *vchannel)?;
        Some(KeyDataPair { key: pchannel.clone(), data: start.msg_id.clone() })
    });
    let start_positions = start_positions.collect();
    let properties = to_pairs(&row.properties);
    let schema = CollectionSchema { db_name: database.name.clone(), properties: properties.clone(), ..schema };
    Ok(DescribeCollectionResponse {
        status: Some(Status::default()),
        schema: Some(schema),
        collection_id: row.id,
        virtual_channel_names: row.vchannels,
        physical_channel_names: row.pchannels,
        created_timestamp: row.created_ts,
        created_utc_timestamp: physical_ms(row.created_ts),
        shards_num: shards_num(row.shards),
        aliases,
        consistency_level: row.consistency,
        collection_name: row.name,
        start_positions,
        properties,
        db_name: database.name.clone(),
        num_partitions: row.partitions.into(),
        db_id: database.id,
        update_timestamp: row.updated_ts,
        update_timestamp_str: row.updated_ts.to_string(),
        ..DescribeCollectionResponse::default()
    })
}

/// Removes the functions that await their backfill, with their outputs, so that a proxy refuses to search them. Writes
/// are not affected, because streaming nodes compute these outputs.
pub fn hide_backfills(reply: &mut DescribeCollectionResponse) {
    let Some(schema) = &mut reply.schema else { return };
    let hidden = hidden_outputs(schema, &reply.properties);
    schema.fields.retain(|field| !hidden.contains(&field.field_id));
    schema.functions.retain(|function| !function.output_field_ids.iter().any(|id| hidden.contains(id)));
}

/// Adds a collection to a listing, which consists of parallel lists.
pub fn push_collection(list: &mut ShowCollectionsResponse, row: store::CollectionLine) {
    list.collection_names.push(row.name);
    list.collection_ids.push(row.id);
    list.created_timestamps.push(row.created_ts);
    list.created_utc_timestamps.push(physical_ms(row.created_ts));
    list.shards_num.push(shards_num(row.shards));
}

pub fn push_loaded(list: &mut ShowCollectionsResponse, row: store::CollectionLine, percent: i64) {
    push_collection(list, row);
    list.in_memory_percentages.push(percent);
    list.query_service_available.push(true);
}

pub fn push_partition(list: &mut ShowPartitionsResponse, row: store::Partition) {
    list.partition_names.push(row.name);
    list.partition_i_ds.push(row.id);
    list.created_timestamps.push(row.created_ts);
    list.created_utc_timestamps.push(physical_ms(row.created_ts));
}

/// There are at most a few dozen shards, so the conversion cannot fail.
fn shards_num(count: u32) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
