//! Reads what the policies know about a collection from the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_core::config::Compaction;
use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::data::{Binlog, FieldBinlog};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::param_key::{AUTO_COMPACTION, INDEX_TYPE, TTL_SECONDS};
use roost_core::state::task::Covered;
use roost_core::state::vector::{is_vector, vector_fields};
use roost_core::state::{View, physical_ms, switch};

use super::picture::{Channel, ClusteringKey, Collection, Deletes, Group, NEVER, Segment};
use super::policy::USELESS_PERCENT;

/// A property of a collection.
const TRUNCATING: &str = "collection.on.truncating";
const DISK_INDEXES: [&str; 2] = ["DISKANN", "AISAQ"];
/// A segment is rewritten if it has more bytes of expired rows (Milvus:
/// dataCoord.compaction.single.expiredlog.maxsize).
const EXPIRED_BYTES_MAX: u64 = 10 << 20;
/// The format of files that data nodes write.
const STORAGE_VERSION: i64 = 2;
/// The states of segments with rows that are not in final files.
const UNSAVED: [SegmentState; 4] =
    [SegmentState::Growing, SegmentState::Sealed, SegmentState::Flushing, SegmentState::Importing];

/// Returns `None` if the collection does not exist.
pub(super) fn collection(view: &View<'_>, id: i64, settings: Compaction) -> io::Result<Option<Collection>> {
    let Some(row) = view.collection_by_id(id)? else { return Ok(None) };
    let (schema, indexes) = (row.decoded_schema()?, view.indexes(id)?);
    let property = |key: &str| row.properties.iter().find(|pair| pair.key == key).map(|pair| pair.value.as_str());
    let is_on = |key: &str| property(key).and_then(switch);
    let ttl_s = property(TTL_SECONDS).and_then(|seconds| seconds.parse::<u64>().ok()).filter(|seconds| *seconds > 0);
    let reader = Reader { view, covered: view.tasks().covered(id)?, ttl_ms: ttl_s.map(|ttl| ttl.saturating_mul(1000)) };
    Ok(Some(Collection {
        id,
        automatic: merges_automatically(&row) && !is_on(TRUNCATING).unwrap_or(false),
        indexed: vector_fields(&schema).all(|field| indexes.iter().any(|index| index.field_id == field.field_id)),
        key: clustering_key(&schema),
        full_bytes: full_bytes(&schema, &indexes, settings),
        channels: row.vchannels.iter().map(|vchannel| reader.channel(vchannel)).collect::<io::Result<_>>()?,
    }))
}

/// Whether the collection's property allows merges without a request. As in Milvus, an unreadable value does not.
pub(crate) fn merges_automatically(collection: &store::Collection) -> bool {
    let mut own = collection.properties.iter().filter(|pair| pair.key == AUTO_COMPACTION);
    own.all(|pair| switch(&pair.value) == Some(true))
}

fn clustering_key(schema: &CollectionSchema) -> ClusteringKey {
    match schema.fields.iter().find(|field| field.is_clustering_key) {
        None => ClusteringKey::None,
        Some(field) if is_vector(field.data_type()) => ClusteringKey::Vector,
        Some(_) => ClusteringKey::Scalar,
    }
}

/// Returns the size of a full segment of a collection.
pub(crate) fn full_bytes(schema: &CollectionSchema, indexes: &[store::Index], settings: Compaction) -> u64 {
    let mut dense = vector_fields(schema).filter(|field| field.data_type() != DataType::SparseFloatVector).peekable();
    let is_on_disk = |field: &FieldSchema| {
        let mut own = indexes.iter().filter(|index| index.field_id == field.field_id);
        own.any(|index| DISK_INDEXES.contains(&index.param(INDEX_TYPE).unwrap_or_default()))
    };
    if dense.peek().is_some() && dense.all(is_on_disk) { settings.disk_segment_bytes } else { settings.segment_bytes }
}

struct Reader<'v> {
    view: &'v View<'v>,
    covered: Covered<'v>,
    /// `None`: rows do not expire.
    ttl_ms: Option<u64>,
}

impl Reader<'_> {
    fn channel(&self, vchannel: &str) -> io::Result<Channel> {
        let (segments, tasks) = (self.view.segments(), self.view.tasks().compactions_of_channel(vchannel)?);
        let mut groups: BTreeMap<i64, Group> = BTreeMap::new();
        for task in &tasks {
            let group = group_of(&mut groups, task.partition_id);
            match task.kind() {
                TaskKind::L0Compaction => group.deleting += 1,
                _ => group.merging += 1,
            }
        }
        for state in UNSAVED {
            for row in segments.of_channel_in(vchannel, state)? {
                add_unsaved(group_of(&mut groups, row.partition_id), &row);
            }
        }
        let busy: BTreeSet<i64> = tasks.iter().flat_map(|task| &task.inputs).copied().collect();
        let flushed = segments.of_channel_in(vchannel, SegmentState::Flushed)?;
        for row in flushed.into_iter().filter(|row| !busy.contains(&row.id)) {
            let group = group_of(&mut groups, row.partition_id);
            if row.level() == SegmentLevel::L2 {
                group.clustered_ms = group.clustered_ms.max(physical_ms(row.last_expire_ts));
            }
            // A segment of storage V3 takes part in no compaction, so its deletes wait as for unsaved rows.
            if row.importing || row.is_v3() {
                add_unsaved(group, &row);
            } else if row.level() == SegmentLevel::L0 {
                group.deletes.push(self.deletes(&row)?);
            } else if row.sorted && !row.invisible && row.rows > 0 {
                group.segments.push(self.segment(&row)?);
            }
        }
        let mut groups: Vec<Group> = groups.into_values().collect();
        groups.iter_mut().for_each(|group| group.segments.shrink_to_fit());
        Ok(Channel { name: vchannel.to_owned(), truncating: segments.is_truncating(vchannel)?, groups })
    }

    fn deletes(&self, row: &store::Segment) -> io::Result<Deletes> {
        let files = self.view.segments().files(row.id)?;
        let logs = files.deltalogs.iter().map(|group| group.binlogs.len() as u64).sum();
        Ok(Deletes { id: row.id, until_ts: ts(row.dml_position.as_ref()), logs, bytes: row.memory_bytes })
    }

    fn segment(&self, row: &store::Segment) -> io::Result<Segment> {
        // Most segments need no look at their files.
        let files = match row.deleted_rows > 0 || self.ttl_ms.is_some() {
            true => self.view.segments().files(row.id)?,
            false => store::SegmentFiles::default(),
        };
        let delete_logs: usize = files.deltalogs.iter().map(|group| group.binlogs.len()).sum();
        let rows = size(row.rows);
        Ok(Segment {
            id: row.id,
            bytes: row.memory_bytes,
            rows,
            deleted_rows: size(row.deleted_rows),
            delete_bytes: logs(&files.deltalogs).map(|log| size(log.memory_size)).fold(0, u64::saturating_add),
            delete_logs: u32::try_from(delete_logs).unwrap_or(u32::MAX),
            indexed: self.covered.has(row)?,
            clustered: row.level() == SegmentLevel::L2,
            outdated: row.storage_version != STORAGE_VERSION,
            expires_ms: self.ttl_ms.map_or(NEVER, |ttl_ms| expires_ms(&files.binlogs, rows, ttl_ms)),
        })
    }
}

fn group_of(groups: &mut BTreeMap<i64, Group>, partition_id: i64) -> &mut Group {
    groups.entry(partition_id).or_insert_with(|| Group::new(partition_id))
}

/// Records that rows from the segment's beginning on may be outside of final files. Without a position, all may be.
fn add_unsaved(group: &mut Group, row: &store::Segment) {
    if row.level() != SegmentLevel::L0 {
        group.unsaved_from = group.unsaved_from.min(ts(row.start_position.as_ref()));
    }
}

/// Returns when enough rows have expired for a rewrite: either a large part of them, or many bytes.
fn expires_ms(groups: &[FieldBinlog], rows: u64, ttl_ms: u64) -> u64 {
    // Every group of columns has the same rows.
    let entries = |group: &&FieldBinlog| group.binlogs.iter().map(|log| log.entries_num).fold(0, i64::saturating_add);
    let columns = groups.iter().max_by_key(entries).map(|group| group.binlogs.as_slice()).unwrap_or_default();
    let enough_rows = rows.saturating_mul(USELESS_PERCENT).div_ceil(100).max(1);
    let by_rows = reached(columns.iter().map(|log| (log.timestamp_to, size(log.entries_num))), enough_rows);
    let by_bytes = reached(logs(groups).map(|log| (log.timestamp_to, size(log.memory_size))), EXPIRED_BYTES_MAX + 1);
    match by_rows.into_iter().chain(by_bytes).min() {
        Some(ts) => physical_ms(ts).saturating_add(ttl_ms).saturating_add(1),
        None => NEVER,
    }
}

/// Returns the timestamp up to which the amounts add up to `enough`.
fn reached(amounts: impl Iterator<Item = (u64, u64)>, enough: u64) -> Option<u64> {
    let mut amounts: Vec<(u64, u64)> = amounts.collect();
    amounts.sort_unstable();
    let mut total: u64 = 0;
    amounts.into_iter().find_map(|(ts, amount)| {
        total = total.saturating_add(amount);
        (total >= enough).then_some(ts)
    })
}

fn logs(groups: &[FieldBinlog]) -> impl Iterator<Item = &Binlog> {
    groups.iter().flat_map(|group| &group.binlogs)
}

/// Returns a count from a message. Milvus' messages have signed numbers.
fn size(count: i64) -> u64 {
    u64::try_from(count).unwrap_or(0)
}

fn ts(position: Option<&MsgPosition>) -> u64 {
    position.map_or(0, |position| position.timestamp)
}
