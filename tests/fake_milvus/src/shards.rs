//! The shard management that a streaming node performs on append: it tracks the collections and partitions of a
//! pchannel, assigns rows to segments, and seals segments. Milvus keeps this state in etcd; here it is stored with the
//! WAL, so that the next owner inherits it.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use roost_state_machine::pb::common::WalName;
use roost_state_machine::pb::messages::{
    AlterCollectionMessageBody, AlterCollectionMessageHeader, CreatePartitionMessageHeader, DeleteMessageHeader,
    DropCollectionMessageHeader, DropPartitionMessageHeader, FlushMessageHeader, InsertMessageHeader, Message,
    MessageType, PartitionSegmentAssignment, SegmentAssignment,
};
use roost_state_machine::pb::msg::CreateCollectionRequest;
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::sim::Rows;
use roost_state_machine::pb::streaming::StreamingCode;
use roost_state_machine::state::data::segment::collection_of;

use super::message::{self, new_message};
use super::wal::{Wal, WalError, WalRecord};
use crate::limits;
use crate::v3::{V2, V3, has_text};

/// The shards of one pchannel. As in Milvus, recovery state is keyed by vchannel, and writes by collection id.
#[derive(Debug, Default)]
pub struct Shards {
    by_vchannel: BTreeMap<String, Shard>,
    /// The vchannel in which each collection's segments are created. A second CreateCollection does not change it.
    by_collection: BTreeMap<i64, String>,
    /// With the kind of WAL and the time tick of each drop. A node never opens a dropped vchannel again.
    dropped: BTreeMap<String, (WalName, u64)>,
    /// The shards whose drop was reported.
    removed: BTreeMap<String, Shard>,
}

/// One virtual channel.
#[derive(Clone, Debug)]
pub struct Shard {
    pub collection_id: i64,
    /// The time tick of the CreateCollection message, and all vchannels that it lists.
    pub created: (u64, Vec<String>),
    /// The initial schema. `changes` holds the later schemas by time tick.
    schema: CollectionSchema,
    changes: BTreeMap<u64, CollectionSchema>,
    /// By segment id.
    storage_versions: BTreeMap<i64, i64>,
    pub partitions: BTreeSet<i64>,
    /// By partition: the id and row count of the growing segment.
    growing: BTreeMap<i64, (i64, usize)>,
    /// The same for the other kinds of WAL, to which a restore can return.
    parked: BTreeMap<WalName, BTreeMap<i64, (i64, usize)>>,
}

impl Shard {
    /// Returns the schema of rows with this time tick. A change seals all segments, so each has only one.
    pub fn schema_at(&self, time_tick: u64) -> &CollectionSchema {
        self.changes.range(..time_tick).next_back().map_or(&self.schema, |(_, schema)| schema)
    }
}

/// New rows for one virtual channel.
#[derive(Clone, Debug)]
pub struct NewRows {
    /// 0 stands for the first partition.
    pub partition_id: i64,
    pub rows: Rows,
    /// Whether older rows with the same keys are deleted at the same time.
    pub is_upsert: bool,
}

/// The node that appends to a WAL, and its term.
#[derive(Clone, Copy, Debug)]
pub struct WalOwner {
    pub term: i64,
    pub server_id: i64,
}

impl Shards {
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Shard)> {
        self.by_vchannel.iter()
    }

    /// A dropped vchannel stays in [`Shards::iter`] until its drop is reported.
    pub fn is_dropped(&self, vchannel: &str) -> bool {
        self.dropped.contains_key(vchannel)
    }

    pub fn get(&self, vchannel: &str) -> Option<&Shard> {
        self.by_vchannel.get(vchannel)
    }

    /// Milvus writes a segment's storage version into the WAL. So the first choice also binds a node that replays it.
    pub fn storage_version(&mut self, vchannel: &str, segment_id: i64, time_tick: u64, prefers_v3: bool) -> i64 {
        let Some(shard) = self.by_vchannel.get_mut(vchannel) else { return V2 };
        let version = if prefers_v3 || has_text(shard.schema_at(time_tick)) { V3 } else { V2 };
        *shard.storage_versions.entry(segment_id).or_insert(version)
    }

    /// Returns the schema version of a segment that is created at this time tick.
    pub fn schema_version(&self, vchannel: &str, time_tick: u64) -> i32 {
        self.by_vchannel.get(vchannel).map_or(0, |shard| shard.schema_at(time_tick).version)
    }

    /// A node knows only the growing segments of the WAL that it reads.
    pub fn switch_kind(&mut self, old: WalName, new: WalName) {
        for shard in self.by_vchannel.values_mut() {
            let growing = shard.parked.remove(&new).unwrap_or_default();
            shard.parked.insert(old, std::mem::replace(&mut shard.growing, growing));
        }
    }

    pub fn remove(&mut self, vchannel: &str) {
        self.removed.extend(self.by_vchannel.remove_entry(vchannel));
    }

    /// After a restore to `time_tick`, a node has the shards again whose later drop is not in this kind of WAL.
    pub fn rewind(&mut self, kind: WalName, time_tick: u64) {
        let is_ahead = |vchannel: &String, _: &mut Shard| {
            self.dropped.get(vchannel).is_some_and(|(dropped_in, at)| *dropped_in != kind && *at > time_tick)
        };
        self.by_vchannel.extend(self.removed.extract_if(.., is_ahead));
    }

    /// Returns the vchannel whose segments receive the writes sent to `vchannel`.
    fn write_target(&self, vchannel: &str) -> Result<String, WalError> {
        let target = collection_of(vchannel).and_then(|id| self.by_collection.get(&id));
        target.cloned().ok_or_else(|| unknown_vchannel(vchannel))
    }

    /// Updates the shards for an appended message.
    fn apply(&mut self, kind: MessageType, vchannel: &str, record: &WalRecord) {
        let properties = &record.message.properties;
        match kind {
            MessageType::DropCollection => {
                let header: DropCollectionMessageHeader = message::header(properties);
                // A node tracks collections by id, so a late drop also stops the writes to a newer vchannel.
                self.by_collection.remove(&header.collection_id);
                self.dropped.entry(vchannel.to_owned()).or_insert((record.kind, record.time_tick));
            }
            MessageType::CreateCollection if !self.dropped.contains_key(vchannel) => {
                let Ok(body) = CreateCollectionRequest::decode(record.message.payload.as_slice()) else { return };
                let shard = Shard {
                    collection_id: body.collection_id,
                    created: (record.time_tick, body.virtual_channel_names),
                    schema: body.collection_schema.unwrap_or_default(),
                    changes: BTreeMap::new(),
                    storage_versions: BTreeMap::new(),
                    partitions: body.partition_i_ds.into_iter().collect(),
                    growing: BTreeMap::new(),
                    parked: BTreeMap::new(),
                };
                // A duplicate message changes nothing.
                self.by_collection.entry(shard.collection_id).or_insert_with(|| vchannel.to_owned());
                self.by_vchannel.entry(vchannel.to_owned()).or_insert(shard);
            }
            MessageType::AlterCollection => {
                let has_schema = changes_schema(message::header(properties));
                let body = AlterCollectionMessageBody::decode(record.message.payload.as_slice()).unwrap_or_default();
                let schema = body.updates.and_then(|updates| updates.schema).filter(|_| has_schema);
                if let (Some(shard), Some(schema)) = (self.by_vchannel.get_mut(vchannel), schema) {
                    shard.changes.insert(record.time_tick, schema);
                }
            }
            MessageType::CreatePartition => {
                let header: CreatePartitionMessageHeader = message::header(properties);
                if let Some(shard) = self.by_vchannel.get_mut(vchannel) {
                    shard.partitions.insert(header.partition_id);
                }
            }
            MessageType::DropPartition => {
                let header: DropPartitionMessageHeader = message::header(properties);
                if let Some(shard) = self.by_vchannel.get_mut(vchannel) {
                    shard.partitions.remove(&header.partition_id);
                    shard.growing.remove(&header.partition_id);
                }
            }
            _ => {}
        }
    }

    /// Lists the growing segments of one vchannel, or of all. Returns (vchannel, collection, partition, segment).
    fn growing(&self, vchannel: Option<&str>) -> Vec<(String, i64, i64, i64)> {
        let selected = self.by_vchannel.iter().filter(|(name, _)| vchannel.is_none_or(|vchannel| vchannel == **name));
        let segments = selected.flat_map(|(name, shard)| {
            let growing = shard.growing.iter();
            growing.map(|(partition, (segment, _))| (name.clone(), shard.collection_id, *partition, *segment))
        });
        segments.collect()
    }
}

fn unknown_vchannel(vchannel: &str) -> WalError {
    let cause = format!("the log does not know {vchannel}: a collection's simulated logs end with their process");
    WalError::new(StreamingCode::Unrecoverable, cause)
}

fn delete_message(collection_id: i64, vchannel: &str, keys: Vec<i64>) -> Message {
    let header = DeleteMessageHeader { collection_id, rows: u64::try_from(keys.len()).unwrap_or(u64::MAX) };
    new_message(MessageType::Delete, vchannel, &header, Rows { keys, row_ids: Vec::new() }.encode_to_vec())
}

/// Whether a message seals the growing segments, so that later rows go into new segments.
fn seals_segments(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::ManualFlush
            | MessageType::FlushAll
            | MessageType::AlterCollection
            | MessageType::SchemaChange
            | MessageType::TruncateCollection
    )
}

fn changes_schema(header: AlterCollectionMessageHeader) -> bool {
    header.update_mask.is_some_and(|mask| mask.paths.iter().any(|path| path == "schema"))
}

/// Whether a node refuses the message if it does not have the collection.
fn needs_collection(kind: MessageType, message: &Message) -> bool {
    kind == MessageType::TruncateCollection
        || (kind == MessageType::AlterCollection && changes_schema(message::header(&message.properties)))
}

impl Wal {
    /// Appends a producer's message, after a Flush message for each segment that it seals. Also returns their ids.
    pub fn produce(&self, owner: WalOwner, message: Message) -> Result<(WalRecord, Vec<i64>), WalError> {
        let kind = message::kind(&message.properties).filter(|_| !message::is_control(&message.properties));
        let Some(kind) = kind else { return Ok((self.append(owner.term, owner.server_id, message)?, Vec::new())) };
        let vchannel = message::vchannel(&message.properties).unwrap_or(self.name()).to_owned();
        let mut shards = self.shards();
        if shards.dropped.contains_key(&vchannel) && needs_collection(kind, &message) {
            return Err(WalError::new(
                StreamingCode::Unrecoverable,
                format!("the collection of {vchannel} is dropped"),
            ));
        }
        if kind == MessageType::ManualFlush {
            shards.write_target(&vchannel)?;
        }
        let mut sealed = Vec::new();
        if seals_segments(kind) {
            let is_flush_all = kind == MessageType::FlushAll;
            let target = shards.write_target(&vchannel).unwrap_or_else(|_| vchannel.clone());
            for (vchannel, collection_id, partition_id, segment_id) in
                shards.growing((!is_flush_all).then_some(target.as_str()))
            {
                self.seal_segment(owner, &vchannel, collection_id, partition_id, segment_id)?;
                // Only now, because an append that fails is repeated.
                if let Some(shard) = shards.by_vchannel.get_mut(&vchannel) {
                    shard.growing.remove(&partition_id);
                }
                sealed.push(segment_id);
            }
        }
        let record = self.append(owner.term, owner.server_id, message)?;
        shards.apply(kind, &vchannel, &record);
        Ok((record, sealed))
    }

    /// Appends rows and returns their time tick. `new_id` is used if a segment must be created.
    pub fn insert(&self, owner: WalOwner, vchannel: &str, batch: &NewRows, new_id: i64) -> Result<u64, WalError> {
        let NewRows { partition_id, rows: batch, is_upsert } = batch;
        let mut shards = self.shards();
        let target = shards.write_target(vchannel)?;
        let shard = shards.by_vchannel.get_mut(&target).ok_or_else(|| unknown_vchannel(vchannel))?;
        let first = shard.partitions.first().copied().unwrap_or_default();
        let partition_id = if *partition_id == 0 { first } else { *partition_id };
        if !shard.partitions.contains(&partition_id) {
            let cause = format!("no partition {partition_id} on {vchannel}");
            return Err(WalError::new(StreamingCode::Unrecoverable, cause));
        }
        let collection_id = shard.collection_id;
        let count = batch.keys.len();
        let (segment_id, rows) = match shard.growing.get(&partition_id) {
            Some(growing) => *growing,
            None => {
                let header = FlushMessageHeader { collection_id, partition_id, segment_id: new_id };
                let create = new_message(MessageType::CreateSegment, &target, &header, Vec::new());
                self.append(owner.term, owner.server_id, create)?;
                (new_id, 0)
            }
        };
        shard.growing.insert(partition_id, (segment_id, rows + count));
        let segment_assignment = Some(SegmentAssignment { segment_id });
        let num_rows = u64::try_from(count).unwrap_or(u64::MAX);
        let partition =
            PartitionSegmentAssignment { partition_id, rows: num_rows, binary_size: num_rows * 16, segment_assignment };
        let header = InsertMessageHeader { collection_id, partitions: vec![partition] };
        let insert = new_message(MessageType::Insert, vchannel, &header, batch.encode_to_vec());
        let record = if *is_upsert {
            let delete = delete_message(collection_id, vchannel, batch.keys.clone());
            self.append_pair(owner.term, owner.server_id, [delete, insert])?
        } else {
            self.append(owner.term, owner.server_id, insert)?
        };
        // The rows are written already. If the segment cannot be sealed now, it continues to grow.
        if rows + count >= limits::SEGMENT_ROWS
            && self.seal_segment(owner, &target, collection_id, partition_id, segment_id).is_ok()
        {
            shard.growing.remove(&partition_id);
        }
        Ok(record.time_tick)
    }

    /// Appends deletes and returns their time tick.
    pub fn delete(&self, owner: WalOwner, vchannel: &str, keys: Vec<i64>) -> Result<u64, WalError> {
        let shards = self.shards();
        let shard = shards.get(&shards.write_target(vchannel)?).ok_or_else(|| unknown_vchannel(vchannel))?;
        let message = delete_message(shard.collection_id, vchannel, keys);
        self.append(owner.term, owner.server_id, message).map(|record| record.time_tick)
    }

    fn seal_segment(
        &self,
        owner: WalOwner,
        vchannel: &str,
        collection_id: i64,
        partition_id: i64,
        segment_id: i64,
    ) -> Result<(), WalError> {
        let header = FlushMessageHeader { collection_id, partition_id, segment_id };
        self.append(owner.term, owner.server_id, new_message(MessageType::Flush, vchannel, &header, Vec::new()))
            .map(drop)
    }
}
