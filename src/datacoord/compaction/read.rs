//! Reads what the policies know about a collection from the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_core::config::Compaction;
use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::data::{Binlog, FieldBinlog};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::collection_snapshot::{Protection, SnapshotView};
use roost_core::state::param_key::{AUTO_COMPACTION, INDEX_TYPE};
use roost_core::state::task::Covered;
use roost_core::state::vector::{is_vector, vector_fields};
use roost_core::state::{View, physical_ms, switch};

use super::picture::{Channel, ClusteringKey, Collection, Deletes, Group, NEVER, Segment};
use crate::task::versions::Rebuild;

/// A property of a collection.
const TRUNCATING: &str = "collection.on.truncating";
const DISK_INDEXES: [&str; 2] = ["DISKANN", "AISAQ"];
/// The format of files that data nodes write.
const STORAGE_VERSION: i64 = 2;
/// The states of segments with rows that are not in final files.
const UNSAVED: [SegmentState; 4] =
    [SegmentState::Growing, SegmentState::Sealed, SegmentState::Flushing, SegmentState::Importing];

/// Returns `None` if the collection does not exist.
pub(super) fn collection(
    view: &View<'_>,
    id: i64,
    settings: &Compaction,
    rebuild: Rebuild,
) -> io::Result<Option<Collection>> {
    let Some(row) = view.collection_by_id(id)? else { return Ok(None) };
    let (schema, indexes) = (row.decoded_schema()?, view.indexes(id)?);
    let property = |key: &str| row.properties.iter().find(|pair| pair.key == key).map(|pair| pair.value.as_str());
    let is_on = |key: &str| property(key).and_then(switch);
    let of_vectors = |index: &store::Index| vector_fields(&schema).any(|field| field.field_id == index.field_id);
    let reader = Reader {
        view,
        apply_version: view.apply_version()?,
        settings,
        covered: view.tasks().covered(id)?,
        protection: SnapshotView::new(view.as_ref()).protection(id)?,
        ttl_ms: crate::expiry::ttl_ms(view, &row, settings)?.filter(|ttl_ms| *ttl_ms > 0),
        has_ttl_field: row.ttl_field().is_some(),
        rebuild,
        indexes: indexes.iter().map(|index| (index.id, of_vectors(index))).collect(),
    };
    Ok(Some(Collection {
        id,
        automatic: merges_automatically(&row).unwrap_or(settings.automatic) && !is_on(TRUNCATING).unwrap_or(false),
        indexed: vector_fields(&schema).all(|field| indexes.iter().any(|index| index.field_id == field.field_id)),
        key: clustering_key(&schema),
        full_bytes: full_bytes(&schema, &indexes, settings),
        channels: row.vchannels.iter().map(|vchannel| reader.channel(vchannel)).collect::<io::Result<_>>()?,
    }))
}

/// Whether the collection's property allows merges without a request. As in Milvus, an unreadable value does not.
/// Returns `None` without the property.
pub(crate) fn merges_automatically(collection: &store::Collection) -> Option<bool> {
    let own = collection.properties.iter().find(|pair| pair.key == AUTO_COMPACTION)?;
    Some(switch(&own.value) == Some(true))
}

fn clustering_key(schema: &CollectionSchema) -> ClusteringKey {
    match schema.fields.iter().find(|field| field.is_clustering_key) {
        None => ClusteringKey::None,
        Some(field) if is_vector(field.data_type()) => ClusteringKey::Vector,
        Some(_) => ClusteringKey::Scalar,
    }
}

/// Returns the size of a full segment of a collection.
pub(crate) fn full_bytes(schema: &CollectionSchema, indexes: &[store::Index], settings: &Compaction) -> u64 {
    let mut dense = vector_fields(schema).filter(|field| field.data_type() != DataType::SparseFloatVector).peekable();
    let is_on_disk = |field: &FieldSchema| {
        let mut own = indexes.iter().filter(|index| index.field_id == field.field_id);
        own.any(|index| DISK_INDEXES.contains(&index.param(INDEX_TYPE).unwrap_or_default()))
    };
    if dense.peek().is_some() && dense.all(is_on_disk) { settings.disk_segment_bytes } else { settings.segment_bytes }
}

struct Reader<'v> {
    view: &'v View<'v>,
    apply_version: u32,
    settings: &'v Compaction,
    covered: Covered<'v>,
    protection: Protection<'v>,
    /// `None`: rows do not expire.
    ttl_ms: Option<u64>,
    /// Each row has its own time of expiry.
    has_ttl_field: bool,
    rebuild: Rebuild,
    /// The id of each index, and whether it is one of vectors.
    indexes: Vec<(i64, bool)>,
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
                self.add_unsaved(group_of(&mut groups, row.partition_id), &row)?;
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
                self.add_unsaved(group, &row)?;
            } else if row.level() == SegmentLevel::L0 {
                group.deletes.push(self.deletes(&row)?);
            } else if row.sorted && !row.invisible && row.rows > 0 && !self.protection.covers(row.id)? {
                group.segments.push(self.segment(&row)?);
            }
        }
        let mut groups: Vec<Group> = groups.into_values().collect();
        groups.iter_mut().for_each(|group| group.segments.shrink_to_fit());
        Ok(Channel { name: vchannel.to_owned(), truncating: segments.is_truncating(vchannel)?, groups })
    }

    /// Records that rows from the segment's beginning on may be outside of final files.
    fn add_unsaved(&self, group: &mut Group, row: &store::Segment) -> io::Result<()> {
        if row.level() != SegmentLevel::L0 {
            group.unsaved_from = group.unsaved_from.min(self.view.segments().rows_from_ts(row, self.apply_version)?);
        }
        Ok(())
    }

    fn deletes(&self, row: &store::Segment) -> io::Result<Deletes> {
        let files = self.view.segments().files(row.id)?;
        let logs = files.deltalogs.iter().map(|group| group.binlogs.len() as u64).sum();
        Ok(Deletes { id: row.id, until_ts: ts(row.dml_position.as_ref()), logs, bytes: row.memory_bytes })
    }

    fn segment(&self, row: &store::Segment) -> io::Result<Segment> {
        // Most segments need no look at their files.
        let files = match row.deleted_rows > 0 || self.ttl_ms.is_some() || self.has_ttl_field {
            true => self.view.segments().files(row.id)?,
            false => store::SegmentFiles::default(),
        };
        let delete_logs: usize = files.deltalogs.iter().map(|group| group.binlogs.len()).sum();
        let rows = size(row.rows);
        let by_age = self.ttl_ms.map_or(NEVER, |ttl_ms| {
            // The rows of an import in two phases are younger than their files say.
            let since_commit = physical_ms(row.commit_ts).saturating_add(ttl_ms).saturating_add(1);
            expires_ms(&files.binlogs, rows, ttl_ms, self.settings).max(since_commit)
        });
        // The quantiles outlast the property, until the segment is rewritten.
        let quantiles: &[i64] = if self.has_ttl_field { &files.expiry_quantiles } else { &[] };
        Ok(Segment {
            id: row.id,
            bytes: row.memory_bytes,
            rows,
            deleted_rows: size(row.deleted_rows),
            delete_bytes: logs(&files.deltalogs).map(|log| size(log.memory_size)).fold(0, u64::saturating_add),
            delete_logs: u32::try_from(delete_logs).unwrap_or(u32::MAX),
            indexed: !self.settings.only_indexed || self.covered.has(row)?,
            has_stale_index: self.has_stale_index(row.id)?,
            clustered: row.level() == SegmentLevel::L2,
            outdated: row.storage_version != STORAGE_VERSION,
            expires_ms: by_age.min(quantile_ms(quantiles, self.settings.rewrite_ratio)),
        })
    }

    fn has_stale_index(&self, segment_id: i64) -> io::Result<bool> {
        if self.rebuild == Rebuild::default() {
            return Ok(false);
        }
        for (index_id, of_vectors) in &self.indexes {
            let built = self.view.tasks().index(segment_id, *index_id)?;
            if built.is_some_and(|built| self.rebuild.wants(&built, *of_vectors)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn group_of(groups: &mut BTreeMap<i64, Group>, partition_id: i64) -> &mut Group {
    groups.entry(partition_id).or_insert_with(|| Group::new(partition_id))
}

/// Returns when enough rows have expired for a rewrite: a large part of them, many bytes, or one for long.
fn expires_ms(groups: &[FieldBinlog], rows: u64, ttl_ms: u64, settings: &Compaction) -> u64 {
    // Every group of columns has the same rows.
    let entries = |group: &&FieldBinlog| group.binlogs.iter().map(|log| log.entries_num).fold(0, i64::saturating_add);
    let columns = groups.iter().max_by_key(entries).map(|group| group.binlogs.as_slice()).unwrap_or_default();
    let enough_rows = ((rows as f64 * settings.rewrite_ratio).ceil() as u64).max(1);
    let by_rows = reached(columns.iter().map(|log| (log.timestamp_to, size(log.entries_num))), enough_rows);
    let enough_bytes = settings.rewrite_expired_bytes.saturating_add(1);
    let by_bytes = reached(logs(groups).map(|log| (log.timestamp_to, size(log.memory_size))), enough_bytes);
    // A log without a time would be due again after every rewrite.
    let oldest = logs(groups).map(|log| log.timestamp_from).filter(|ts| *ts > 0).min();
    let by_age = oldest.zip(settings.rewrite_expired_after_ms).map(|(ts, ms)| physical_ms(ts).saturating_add(ms));
    let written_ms = by_rows.into_iter().chain(by_bytes).map(physical_ms).chain(by_age).min();
    written_ms.map_or(NEVER, |written_ms| written_ms.saturating_add(ttl_ms).saturating_add(1))
}

/// Returns when this part of the rows has expired by their own times. It is rounded down to fifths, at least one.
fn quantile_ms(quantiles: &[i64], part: f64) -> u64 {
    // The addend keeps 0.6 from becoming 2.99 fifths.
    let fifths = (((part + 0.01) * 5.0) as usize).max(1);
    let micros = quantiles.get(fifths - 1).or(quantiles.last()).filter(|micros| **micros > 0);
    micros.map_or(NEVER, |micros| size(*micros).div_ceil(1000))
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
