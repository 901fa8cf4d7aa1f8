//! Converts one collection and its partitions into import records.

use std::collections::BTreeSet;

use prost::Message;
use roost_state_machine::pb::etcd_meta::{CollectionInfo, PartitionInfo, PartitionState};
use roost_state_machine::pb::migration::Partitions;
use roost_state_machine::pb::migration::catalogue_record::Kind;
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store;

use super::{Importer, LiveCollection, path};
use crate::{MigrationError, Result};

/// A collection may have more partitions than fit into one Raft log entry.
const PARTITIONS_PER_RECORD: usize = 1024;

impl Importer<'_> {
    pub(super) fn import_collection(&mut self, label: &str, mut info: CollectionInfo) -> Result<LiveCollection> {
        let is_inline = is_inline(&info);
        let partitions = if is_inline { self.inline_partitions(&info)? } else { self.read_partitions(info.id)? };
        let base_schema = info.schema.take().unwrap_or_default();
        let schema = self.build_schema(label, info.id, base_schema, is_inline)?;
        if !info.field_indexes.is_empty() {
            self.report.skip("lists of indexes from Milvus 2.1, which Milvus no longer reads");
        }
        self.drop_ignored_ttl_field(label, &mut info.properties)?;
        let row = store::Collection {
            id: info.id,
            database_id: info.db_id,
            name: schema.name.clone(),
            schema: schema.encode_to_vec(),
            schema_version: schema.version,
            // Very old collections do not store a shard count.
            shards: u32::try_from(info.virtual_channel_names.len()).unwrap_or(u32::MAX),
            consistency: info.consistency_level,
            start_positions: start_positions(&info),
            // Use the minimum, so that rows written to a shard after its own truncation are kept.
            truncated_ts: info.shard_infos.iter().map(|shard| shard.last_truncate_time_tick).min().unwrap_or(0),
            properties: self.convert_properties(label, info.properties),
            vchannels: info.virtual_channel_names,
            pchannels: info.physical_channel_names,
            created_ts: info.create_time,
            updated_ts: info.update_timestamp,
            ..store::Collection::default()
        };
        self.add(label, Kind::Collection(row.clone()))?;
        self.report.count("collections");
        let partitions = self.add_partitions(label, row.id, partitions)?;
        let indexes = self.import_indexes(label, row.id, &schema)?;
        let row = store::Collection { partitions: u32::try_from(partitions.len()).unwrap_or(u32::MAX), ..row };
        Ok(LiveCollection { row, partitions, indexes })
    }

    fn inline_partitions(&self, info: &CollectionInfo) -> Result<Vec<PartitionInfo>> {
        let count = info.partition_i_ds.len();
        if info.partition_names.len() != count || info.partition_created_timestamps.len() != count {
            let key = self.meta.key(&path::collection(info.db_id, info.id));
            return Err(MigrationError::damaged(&key, "its lists of partitions differ in length"));
        }
        let lists = info.partition_i_ds.iter().zip(&info.partition_names).zip(&info.partition_created_timestamps);
        let partitions = lists.map(|((id, name), created_ts)| PartitionInfo {
            partition_id: *id,
            partition_name: name.clone(),
            partition_created_timestamp: *created_ts,
            ..PartitionInfo::default()
        });
        Ok(partitions.collect())
    }

    fn read_partitions(&self, collection_id: i64) -> Result<Vec<PartitionInfo>> {
        self.meta.scan(&path::children(path::PARTITIONS, collection_id)).map(|entry| entry?.decode()).collect()
    }

    /// Adds records for the partitions in state Created, and returns their ids.
    fn add_partitions(&mut self, label: &str, collection_id: i64, infos: Vec<PartitionInfo>) -> Result<BTreeSet<i64>> {
        let mut ids = BTreeSet::new();
        let mut names = BTreeSet::new();
        let mut rows = Vec::new();
        for PartitionInfo { partition_id: id, partition_name: name, partition_created_timestamp, state, .. } in infos {
            if state != i32::from(PartitionState::PartitionCreated) {
                let outcome = "Roost's garbage collection removes its segments and files";
                self.report
                    .unfinished
                    .add(format!("partition {name} (id {id}) of {label} is being dropped: {outcome}"));
                continue;
            }
            if !ids.insert(id) || !names.insert(name.clone()) {
                self.refuse(label, &format!("two partitions have the name or the id of {name}: drop one in Milvus"));
            }
            let state = store::PartitionState::Created.into();
            rows.push(store::Partition { id, collection_id, name, created_ts: partition_created_timestamp, state });
            self.report.count("partitions");
        }
        for chunk in rows.chunks(PARTITIONS_PER_RECORD) {
            self.add(label, Kind::Partitions(Partitions { collection_id, partitions: chunk.to_vec() }))?;
        }
        Ok(ids)
    }
}

/// Whether the collection has the Milvus 2.1 layout, with fields and partitions inline in the collection's value.
fn is_inline(info: &CollectionInfo) -> bool {
    !info.partition_i_ds.is_empty() && info.schema.as_ref().is_some_and(|schema| !schema.fields.is_empty())
}

/// Milvus stores only the message ids here. The timestamp and WAL type are in the vchannel checkpoints.
fn start_positions(info: &CollectionInfo) -> Vec<MsgPosition> {
    let shards = info.virtual_channel_names.iter().zip(&info.physical_channel_names);
    let positions = shards.filter_map(|(vchannel, pchannel)| {
        let start = info.start_positions.iter().find(|start| start.key == *pchannel)?;
        Some(MsgPosition { channel_name: vchannel.clone(), msg_id: start.data.clone(), ..MsgPosition::default() })
    });
    positions.collect()
}
