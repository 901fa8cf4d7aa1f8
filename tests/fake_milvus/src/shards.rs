//! What a streaming node does before the log has a message: it knows the collections and partitions of its pchannel,
//! finds the segment for each row, and seals segments. It is kept beside the log, as Milvus' nodes keep it in etcd, so
//! the next owner goes on with it.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use super::message::{self, own};
use super::wal::{Record, Refused, Wal};
use crate::limits;
use roost_core::pb::messages::{
    AlterCollectionMessageBody, AlterCollectionMessageHeader, CreatePartitionMessageHeader, DeleteMessageHeader,
    DropCollectionMessageHeader, DropPartitionMessageHeader, FlushMessageHeader, InsertMessageHeader, Message,
    MessageType, PartitionSegmentAssignment, SegmentAssignment,
};
use roost_core::pb::msg::CreateCollectionRequest;
use roost_core::pb::schema::CollectionSchema;
use roost_core::pb::sim::Rows;
use roost_core::pb::streaming::StreamingCode;
use roost_core::state::segment::collection_of;

/// Of one pchannel. As in Milvus, the recovery state goes by vchannel, and writes go by the id of the collection.
#[derive(Debug, Default)]
pub struct Shards {
    by_vchannel: BTreeMap<String, Shard>,
    /// The vchannel in which the segments of each collection begin. A second creation does not change it.
    by_collection: BTreeMap<i64, String>,
    /// A node never opens a dropped vchannel again.
    dropped: BTreeSet<String>,
}

/// One virtual channel.
#[derive(Clone, Debug)]
pub struct Shard {
    pub collection_id: i64,
    /// The time tick of its creation, and all vchannels that this names.
    pub created: (u64, Vec<String>),
    /// The first schema, and the later ones by the time tick of their change.
    schema: CollectionSchema,
    changes: BTreeMap<u64, CollectionSchema>,
    pub partitions: BTreeSet<i64>,
    /// By partition: the segment that grows, and its rows so far.
    growing: BTreeMap<i64, (i64, usize)>,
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
    pub replacing: bool,
}

/// Who appends: the term and the node.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    pub term: i64,
    pub server_id: i64,
}

impl Shards {
    pub fn all(&self) -> impl Iterator<Item = (&String, &Shard)> {
        self.by_vchannel.iter()
    }

    /// A dropped one stays in [`Shards::all`] until its drop was reported.
    pub fn is_dropped(&self, vchannel: &str) -> bool {
        self.dropped.contains(vchannel)
    }

    pub fn get(&self, vchannel: &str) -> Option<&Shard> {
        self.by_vchannel.get(vchannel)
    }

    /// Rows of a dropped collection are discarded.
    pub fn forget(&mut self, vchannel: &str) {
        self.by_vchannel.remove(vchannel);
    }

    /// Returns the vchannel that takes the writes which are sent to this one.
    fn taker(&self, vchannel: &str) -> Result<String, Refused> {
        let taker = collection_of(vchannel).and_then(|id| self.by_collection.get(&id));
        taker.cloned().ok_or_else(|| unknown(vchannel))
    }

    /// What a message changes here.
    fn note(&mut self, kind: MessageType, vchannel: &str, record: &Record) {
        let properties = &record.message.properties;
        match kind {
            MessageType::DropCollection => {
                let header: DropCollectionMessageHeader = message::header(properties);
                // A node knows a collection by its id, so a late drop also ends the writes to a newer vchannel.
                self.by_collection.remove(&header.collection_id);
                self.dropped.insert(vchannel.to_owned());
            }
            MessageType::CreateCollection if !self.dropped.contains(vchannel) => {
                let Ok(body) = CreateCollectionRequest::decode(record.message.payload.as_slice()) else { return };
                let shard = Shard {
                    collection_id: body.collection_id,
                    created: (record.time_tick, body.virtual_channel_names),
                    schema: body.collection_schema.unwrap_or_default(),
                    changes: BTreeMap::new(),
                    partitions: body.partition_i_ds.into_iter().collect(),
                    growing: BTreeMap::new(),
                };
                // Sent again, it changes nothing.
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

    /// Takes the growing segments of one virtual channel, or of all.
    fn take_growing(&mut self, vchannel: Option<&str>) -> Vec<(String, i64, i64, i64)> {
        let wanted = self.by_vchannel.iter_mut().filter(|(name, _)| vchannel.is_none_or(|vchannel| vchannel == **name));
        let taken = wanted.flat_map(|(name, shard)| {
            let growing = std::mem::take(&mut shard.growing).into_iter();
            growing.map(|(partition, (segment, _))| (name.clone(), shard.collection_id, partition, segment))
        });
        taken.collect()
    }
}

fn unknown(vchannel: &str) -> Refused {
    let cause = format!("the log does not know {vchannel}: a collection's simulated logs end with their process");
    Refused::new(StreamingCode::Unrecoverable, cause)
}

fn deletion(collection_id: i64, vchannel: &str, keys: Vec<i64>) -> Message {
    let header = DeleteMessageHeader { collection_id, rows: u64::try_from(keys.len()).unwrap_or(u64::MAX) };
    own(MessageType::Delete, vchannel, &header, Rows { keys, row_ids: Vec::new() }.encode_to_vec())
}

/// Whether a message fences what grows: what comes after it belongs to other segments.
fn fences(kind: MessageType) -> bool {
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
fn needs_collection(kind: MessageType, sent: &Message) -> bool {
    kind == MessageType::TruncateCollection
        || (kind == MessageType::AlterCollection && changes_schema(message::header(&sent.properties)))
}

impl Wal {
    /// Appends what others send, after the ends of the segments that it seals.
    pub fn take(&self, by: Owner, sent: Message) -> Result<(Record, Vec<i64>), Refused> {
        let kind = message::kind(&sent.properties).filter(|_| !message::is_control(&sent.properties));
        let Some(kind) = kind else { return Ok((self.append(by.term, by.server_id, sent)?, Vec::new())) };
        let vchannel = message::vchannel(&sent.properties).unwrap_or(self.name()).to_owned();
        let mut shards = self.shards();
        if shards.dropped.contains(&vchannel) && needs_collection(kind, &sent) {
            return Err(Refused::new(StreamingCode::Unrecoverable, format!("the collection of {vchannel} is dropped")));
        }
        let mut sealed = Vec::new();
        if fences(kind) {
            let whole = kind == MessageType::FlushAll;
            let taker = shards.taker(&vchannel).unwrap_or_else(|_| vchannel.clone());
            for (vchannel, collection_id, partition_id, segment_id) in
                shards.take_growing((!whole).then_some(taker.as_str()))
            {
                self.end_segment(by, &vchannel, collection_id, partition_id, segment_id)?;
                sealed.push(segment_id);
            }
        }
        let record = self.append(by.term, by.server_id, sent)?;
        shards.note(kind, &vchannel, &record);
        Ok((record, sealed))
    }

    /// Appends rows, and returns their time. `fresh` is the id of a new segment, for the case that one is needed.
    pub fn insert(&self, by: Owner, vchannel: &str, new: &NewRows, fresh: i64) -> Result<u64, Refused> {
        let NewRows { partition_id, rows: new, replacing } = new;
        let mut shards = self.shards();
        let taker = shards.taker(vchannel)?;
        let shard = shards.by_vchannel.get_mut(&taker).ok_or_else(|| unknown(vchannel))?;
        let first = shard.partitions.first().copied().unwrap_or_default();
        let partition_id = if *partition_id == 0 { first } else { *partition_id };
        if !shard.partitions.contains(&partition_id) {
            let cause = format!("no partition {partition_id} on {vchannel}");
            return Err(Refused::new(StreamingCode::Unrecoverable, cause));
        }
        let (collection_id, count) = (shard.collection_id, new.keys.len());
        let (segment_id, rows) = match shard.growing.get(&partition_id) {
            Some(growing) => *growing,
            None => {
                let header = FlushMessageHeader { collection_id, partition_id, segment_id: fresh };
                let begun = own(MessageType::CreateSegment, &taker, &header, Vec::new());
                self.append(by.term, by.server_id, begun)?;
                (fresh, 0)
            }
        };
        shard.growing.insert(partition_id, (segment_id, rows + count));
        let segment_assignment = Some(SegmentAssignment { segment_id });
        let rows_in = u64::try_from(count).unwrap_or(u64::MAX);
        let partition =
            PartitionSegmentAssignment { partition_id, rows: rows_in, binary_size: rows_in * 16, segment_assignment };
        let header = InsertMessageHeader { collection_id, partitions: vec![partition] };
        let insert = own(MessageType::Insert, vchannel, &header, new.encode_to_vec());
        let record = match replacing {
            true => {
                let deleted = deletion(collection_id, vchannel, new.keys.clone());
                self.append_both(by.term, by.server_id, [deleted, insert])?
            }
            false => self.append(by.term, by.server_id, insert)?,
        };
        // The rows are written already. If the segment cannot be sealed now, it continues to grow.
        if rows + count >= limits::SEGMENT_ROWS
            && self.end_segment(by, &taker, collection_id, partition_id, segment_id).is_ok()
        {
            shard.growing.remove(&partition_id);
        }
        Ok(record.time_tick)
    }

    /// Appends deletes, and returns their time.
    pub fn delete(&self, by: Owner, vchannel: &str, keys: Vec<i64>) -> Result<u64, Refused> {
        let shards = self.shards();
        let shard = shards.get(&shards.taker(vchannel)?).ok_or_else(|| unknown(vchannel))?;
        let message = deletion(shard.collection_id, vchannel, keys);
        self.append(by.term, by.server_id, message).map(|record| record.time_tick)
    }

    fn end_segment(
        &self,
        by: Owner,
        vchannel: &str,
        collection_id: i64,
        partition_id: i64,
        segment_id: i64,
    ) -> Result<(), Refused> {
        let header = FlushMessageHeader { collection_id, partition_id, segment_id };
        self.append(by.term, by.server_id, own(MessageType::Flush, vchannel, &header, Vec::new())).map(drop)
    }
}
