//! Builds a collection's summary for the compaction policies from the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_config::{CompactionConfig, Config};
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::data::{Binlog, FieldBinlog};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::catalog::param_key::{AUTO_COMPACTION, INDEX_TYPE};
use roost_state_machine::state::catalog::property_key::TRUNCATING;
use roost_state_machine::state::catalog::vector::{is_vector, vector_fields};
use roost_state_machine::state::data::collection_snapshot::{CompactionProtection, SnapshotView};
use roost_state_machine::state::data::task::IndexCoverage;
use roost_state_machine::state::{View, parse_bool, physical_ms};

use super::summary::{Channel, ClusteringKey, Collection, Group, L0Segment, NEVER, Segment};
use crate::backfill::Backfill;
use crate::storage_version::{storage_version, writes_storage_v3};
use crate::task::versions::RebuildPolicy;

const DISK_INDEXES: [&str; 2] = ["DISKANN", "AISAQ"];
/// Segment states in which the binlogs are not final yet.
const UNFLUSHED_STATES: [SegmentState; 4] =
    [SegmentState::Growing, SegmentState::Sealed, SegmentState::Flushing, SegmentState::Importing];

/// The formats that segments should have. It depends on the settings and on the nodes' versions.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct RewriteGoal {
    pub rebuild: RebuildPolicy,
    pub writes_v3: bool,
}

impl RewriteGoal {
    pub(super) fn read(view: &View<'_>, config: &Config) -> io::Result<Self> {
        Ok(RewriteGoal {
            rebuild: RebuildPolicy::read(view, &config.index)?,
            writes_v3: writes_storage_v3(view, &config.tasks)?,
        })
    }
}

/// Returns `None` if the collection does not exist.
pub(super) fn collection(
    view: &View<'_>,
    id: i64,
    settings: &CompactionConfig,
    goal: RewriteGoal,
) -> io::Result<Option<Collection>> {
    let Some(row) = view.collection_by_id(id)? else { return Ok(None) };
    let schema = row.decoded_schema()?;
    let indexes = view.indexes(id)?;
    let property = |key: &str| row.properties.iter().find(|pair| pair.key == key).map(|pair| pair.value.as_str());
    let is_on = |key: &str| property(key).and_then(parse_bool);
    let is_vector_index = |index: &store::Index| vector_fields(&schema).any(|field| field.field_id == index.field_id);
    let reader = SummaryReader {
        view,
        settings,
        coverage: view.tasks().coverage(id)?,
        protection: SnapshotView::new(view.as_ref()).protection(id)?,
        ttl_ms: crate::expiry::ttl_ms(view, &row, settings)?.filter(|ttl_ms| *ttl_ms > 0),
        has_ttl_field: row.ttl_field().is_some(),
        rebuild: goal.rebuild,
        storage_version: storage_version(&schema, goal.writes_v3),
        to_backfill: Backfill::read(view, &row)?.pending.iter().map(|(segment, _)| segment.id).collect(),
        indexes: indexes.iter().map(|index| (index.id, is_vector_index(index))).collect(),
    };
    Ok(Some(Collection {
        id,
        auto_compaction: auto_compaction_property(&row).unwrap_or(settings.automatic)
            && !is_on(TRUNCATING).unwrap_or(false),
        indexed: vector_fields(&schema).all(|field| indexes.iter().any(|index| index.field_id == field.field_id)),
        has_backfill: !reader.to_backfill.is_empty(),
        can_queue_merges: view.rules()?.compactions_take_turns(),
        clustering_key: clustering_key(&schema),
        max_bytes: max_segment_bytes(&schema, &indexes, settings),
        channels: row.vchannels.iter().map(|vchannel| reader.channel(vchannel)).collect::<io::Result<_>>()?,
    }))
}

/// Returns the collection's auto-compaction property, if set. As in Milvus, an invalid value counts as false.
pub(super) fn auto_compaction_property(collection: &store::Collection) -> Option<bool> {
    let property = collection.properties.iter().find(|pair| pair.key == AUTO_COMPACTION)?;
    Some(parse_bool(&property.value) == Some(true))
}

fn clustering_key(schema: &CollectionSchema) -> ClusteringKey {
    match schema.fields.iter().find(|field| field.is_clustering_key) {
        None => ClusteringKey::None,
        Some(field) if is_vector(field.data_type()) => ClusteringKey::Vector,
        Some(_) => ClusteringKey::Scalar,
    }
}

/// Returns the configured maximum segment size. A separate setting applies if all dense vectors have disk indexes.
pub(crate) fn max_segment_bytes(
    schema: &CollectionSchema,
    indexes: &[store::Index],
    settings: &CompactionConfig,
) -> u64 {
    let mut dense = vector_fields(schema).filter(|field| field.data_type() != DataType::SparseFloatVector).peekable();
    let is_on_disk = |field: &FieldSchema| {
        let mut field_indexes = indexes.iter().filter(|index| index.field_id == field.field_id);
        field_indexes.any(|index| DISK_INDEXES.contains(&index.param(INDEX_TYPE).unwrap_or_default()))
    };
    if dense.peek().is_some() && dense.all(is_on_disk) { settings.disk_segment_bytes } else { settings.segment_bytes }
}

struct SummaryReader<'v> {
    view: &'v View<'v>,
    settings: &'v CompactionConfig,
    coverage: IndexCoverage<'v>,
    protection: CompactionProtection<'v>,
    /// `None`: rows do not expire.
    ttl_ms: Option<u64>,
    /// Whether a field of the collection gives each row its own expiry time.
    has_ttl_field: bool,
    rebuild: RebuildPolicy,
    /// The storage version that compactions write.
    storage_version: i64,
    /// The segments that lack the output of a function.
    to_backfill: BTreeSet<i64>,
    /// The id of each index, and whether it is a vector index.
    indexes: Vec<(i64, bool)>,
}

impl SummaryReader<'_> {
    fn channel(&self, vchannel: &str) -> io::Result<Channel> {
        let segments = self.view.segments();
        let tasks = self.view.tasks().channel_compactions(vchannel)?;
        let mut groups: BTreeMap<i64, Group> = BTreeMap::new();
        for task in &tasks {
            let group = group_entry(&mut groups, task.partition_id);
            match task.kind() {
                TaskKind::L0Compaction => group.l0_tasks += 1,
                _ => group.merge_tasks += 1,
            }
        }
        for state in UNFLUSHED_STATES {
            for row in segments.by_channel_state(vchannel, state)? {
                self.record_unflushed(group_entry(&mut groups, row.partition_id), &row)?;
            }
        }
        let busy: BTreeSet<i64> = tasks.iter().flat_map(|task| &task.inputs).copied().collect();
        let flushed = segments.by_channel_state(vchannel, SegmentState::Flushed)?;
        let flushed_ts = flushed.iter().map(|row| position_ts(row.dml_position.as_ref())).max().unwrap_or(0);
        let has_buffered_writes = segments.checkpoint(vchannel)?.is_some_and(|saved| saved.timestamp < flushed_ts);
        for row in flushed.into_iter().filter(|row| !busy.contains(&row.id)) {
            let group = group_entry(&mut groups, row.partition_id);
            if row.level() == SegmentLevel::L2 {
                group.clustered_ms = group.clustered_ms.max(physical_ms(row.last_expire_ts));
            }
            if row.importing {
                self.record_unflushed(group, &row)?;
            } else if row.level() == SegmentLevel::L0 {
                group.l0.push(self.l0_segment(&row)?);
            } else if row.sorted && !row.invisible && row.rows > 0 && !self.protection.covers(row.id)? {
                group.segments.push(self.segment(&row)?);
            }
        }
        let mut groups: Vec<Group> = groups.into_values().collect();
        for group in &mut groups {
            group.segments.shrink_to_fit();
        }
        let truncating = segments.is_truncating(vchannel)?;
        Ok(Channel { name: vchannel.to_owned(), truncating, has_buffered_writes, groups })
    }

    /// Lowers the group's `unflushed_ts` to the segment's oldest row, which keeps later deletes out of L0 compaction.
    fn record_unflushed(&self, group: &mut Group, row: &store::Segment) -> io::Result<()> {
        if row.level() != SegmentLevel::L0 {
            group.unflushed_ts = group.unflushed_ts.min(self.view.segments().min_row_ts(row)?);
        }
        Ok(())
    }

    fn l0_segment(&self, row: &store::Segment) -> io::Result<L0Segment> {
        let files = self.view.segments().files(row.id)?;
        let deltalogs = files.deltalogs.iter().map(|group| group.binlogs.len() as u64).sum();
        let max_ts = position_ts(row.dml_position.as_ref());
        Ok(L0Segment { id: row.id, max_ts, deleted_rows: to_u64(row.deleted_rows), deltalogs, bytes: row.memory_bytes })
    }

    fn segment(&self, row: &store::Segment) -> io::Result<Segment> {
        // The file list is only needed for deletes and TTLs, so most segments skip this read.
        let expires = self.ttl_ms.is_some() || self.has_ttl_field;
        let files = if row.deleted_rows > 0 || expires {
            self.view.segments().files(row.id)?
        } else {
            store::SegmentFiles::default()
        };
        let deltalogs: usize = files.deltalogs.iter().map(|group| group.binlogs.len()).sum();
        let rows = to_u64(row.rows);
        let by_age = self.ttl_ms.map_or(NEVER, |ttl_ms| {
            // Rows of a two-phase import age from the commit, which is later than their binlog timestamps.
            let since_commit = physical_ms(row.commit_ts).saturating_add(ttl_ms).saturating_add(1);
            expires_ms(&files.binlogs, rows, ttl_ms, self.settings).max(since_commit)
        });
        // Stale quantiles remain after the TTL field property is removed, until the segment is rewritten.
        let quantiles: &[i64] = if self.has_ttl_field { &files.expiry_quantiles } else { &[] };
        Ok(Segment {
            id: row.id,
            bytes: row.memory_bytes,
            rows,
            deleted_rows: to_u64(row.deleted_rows),
            delete_bytes: binlogs(&files.deltalogs)
                .map(|binlog| to_u64(binlog.memory_size))
                .fold(0, u64::saturating_add),
            deltalogs: u32::try_from(deltalogs).unwrap_or(u32::MAX),
            indexed: !self.settings.only_indexed || self.coverage.covers(row)?,
            has_stale_index: self.has_stale_index(row.id)?,
            clustered: row.level() == SegmentLevel::L2,
            has_old_format: row.storage_version != self.storage_version,
            needs_backfill: self.to_backfill.contains(&row.id),
            expires_ms: by_age.min(quantile_ms(quantiles, self.settings.rewrite_ratio)),
        })
    }

    fn has_stale_index(&self, segment_id: i64) -> io::Result<bool> {
        if self.rebuild == RebuildPolicy::default() {
            return Ok(false);
        }
        for (index_id, is_vector_index) in &self.indexes {
            let index = self.view.tasks().index(segment_id, *index_id)?;
            if index.is_some_and(|index| self.rebuild.needs_rebuild(&index, *is_vector_index)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn group_entry(groups: &mut BTreeMap<i64, Group>, partition_id: i64) -> &mut Group {
    groups.entry(partition_id).or_insert_with(|| Group::new(partition_id))
}

/// Returns when expiry triggers a rewrite: by row ratio, by bytes, or because a row has been expired for too long.
fn expires_ms(groups: &[FieldBinlog], rows: u64, ttl_ms: u64, settings: &CompactionConfig) -> u64 {
    // All column groups cover the same rows, so count only one group.
    let entries =
        |group: &&FieldBinlog| group.binlogs.iter().map(|binlog| binlog.entries_num).fold(0, i64::saturating_add);
    let columns = groups.iter().max_by_key(entries).map(|group| group.binlogs.as_slice()).unwrap_or_default();
    let min_rows = ((rows as f64 * settings.rewrite_ratio).ceil() as u64).max(1);
    let by_rows =
        threshold_ts(columns.iter().map(|binlog| (binlog.timestamp_to, to_u64(binlog.entries_num))), min_rows);
    let min_bytes = settings.rewrite_expired_bytes.saturating_add(1);
    let by_bytes =
        threshold_ts(binlogs(groups).map(|binlog| (binlog.timestamp_to, to_u64(binlog.memory_size))), min_bytes);
    // Skip binlogs without a timestamp, which would be due again after every rewrite.
    let oldest = binlogs(groups).map(|binlog| binlog.timestamp_from).filter(|ts| *ts > 0).min();
    let by_age = oldest.zip(settings.rewrite_expired_after_ms).map(|(ts, ms)| physical_ms(ts).saturating_add(ms));
    let written_ms = by_rows.into_iter().chain(by_bytes).map(physical_ms).chain(by_age).min();
    written_ms.map_or(NEVER, |written_ms| written_ms.saturating_add(ttl_ms).saturating_add(1))
}

/// Returns when `ratio` of the rows have expired by their TTL field. `quantiles` has one time (µs) per 20% of the rows.
fn quantile_ms(quantiles: &[i64], ratio: f64) -> u64 {
    // Round down to fifths. Adding 0.01 keeps floating-point error from turning 0.6 into 2.99 fifths.
    let fifths = (((ratio + 0.01) * 5.0) as usize).max(1);
    let micros = quantiles.get(fifths - 1).or(quantiles.last()).filter(|micros| **micros > 0);
    micros.map_or(NEVER, |micros| to_u64(*micros).div_ceil(1000))
}

/// Returns the timestamp at which the running total of the (timestamp, amount) pairs reaches `threshold`.
fn threshold_ts(amounts: impl Iterator<Item = (u64, u64)>, threshold: u64) -> Option<u64> {
    let mut amounts: Vec<(u64, u64)> = amounts.collect();
    amounts.sort_unstable();
    let mut total: u64 = 0;
    amounts.into_iter().find_map(|(ts, amount)| {
        total = total.saturating_add(amount);
        (total >= threshold).then_some(ts)
    })
}

fn binlogs(groups: &[FieldBinlog]) -> impl Iterator<Item = &Binlog> {
    groups.iter().flat_map(|group| &group.binlogs)
}

/// Converts one of Milvus' signed counts, treating a negative value as 0.
fn to_u64(count: i64) -> u64 {
    u64::try_from(count).unwrap_or(0)
}

fn position_ts(position: Option<&MsgPosition>) -> u64 {
    position.map_or(0, |position| position.timestamp)
}
