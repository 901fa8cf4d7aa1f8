//! Runs compactions as a Milvus data node does, using only the plan and the files that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::json;

use super::statistics;
use crate::advice::with_advice;
use crate::expiry::RowExpiry;
use crate::fields::FieldStore;
use crate::manifest;
use crate::segment_writer::STORAGE_VERSION;
use crate::store::{Row, SimStore, with_commit_ts};
use roost_core::objects::files::{BinlogKind, SegmentPath, with_paths};
use roost_core::pb::data::{
    CompactionPlan, CompactionSegment, CompactionSegmentBinlogs, CompactionType, FieldBinlog, IdRange, SegmentLevel,
};
use roost_core::pb::schema::CollectionSchema;
use roost_core::state::physical_ms;

/// The nominal size of a row in one binlog.
const ROW_BYTES: i64 = 16;
/// A merge of more segments than this produces unsorted output.
const MERGE_SORT_INPUTS_MAX: usize = 30;

/// A compaction in progress.
struct Task<'p> {
    store: &'p SimStore,
    plan: &'p CompactionPlan,
    schema: &'p CollectionSchema,
    expiry: RowExpiry<'p>,
    /// The root path of the object store.
    root: String,
    /// The preallocated log ids that are still unused.
    log_ids: Range<i64>,
}

/// Runs the plan. Returns the new segments or, for an L0 compaction, the segments that received deletes.
pub fn run(store: &SimStore, fields: &FieldStore, plan: &CompactionPlan) -> Result<Vec<CompactionSegment>, String> {
    let settings = serde_json::from_str::<serde_json::Value>(&plan.json_params).map_err(|error| error.to_string())?;
    if !settings["storage_config"].is_object() {
        return Err("no storage_config".to_owned());
    }
    let log_ids = id_range(plan.pre_allocated_log_i_ds.as_ref(), "logs")?;
    if plan.begin_log_id != log_ids.start || plan.slot_usage <= 0 || plan.start_time <= 0 {
        return Err("the first log, the slots or the time are wrong".to_owned());
    }
    if let Some(foreign) = plan.segment_binlogs.iter().find(|input| input.insert_channel != plan.channel) {
        return Err(format!("segment {} is of another channel", foreign.segment_id));
    }
    let root = settings["storage_config"]["root_path"].as_str().unwrap_or_default().to_owned();
    if !store.has_root(&root) {
        return Err(format!("there are no files below {root:?}"));
    }
    let schema = plan.schema.as_ref().ok_or("no schema")?;
    let task = Task { store, plan, schema, expiry: RowExpiry::new(schema, fields), root, log_ids };
    match plan.r#type() {
        CompactionType::SortCompaction => task.sort(),
        CompactionType::MixCompaction => task.merge(),
        CompactionType::ClusteringCompaction => task.cluster(),
        CompactionType::Level0DeleteCompaction => task.compact_l0(),
        other => Err(with_advice(&format!("no simulated node does {other:?}"))),
    }
}

fn id_range(ids: Option<&IdRange>, purpose: &str) -> Result<Range<i64>, String> {
    let ids = ids.map(|ids| ids.begin..ids.end).filter(|ids| ids.start > 0 && !ids.is_empty());
    ids.ok_or_else(|| format!("no ids for {purpose}"))
}

impl Task<'_> {
    fn sort(mut self) -> Result<Vec<CompactionSegment>, String> {
        let [input] = self.plan.segment_binlogs.as_slice() else { return Err("a sort takes one segment".to_owned()) };
        let rows = self.live_rows()?;
        let id = id_range(self.plan.pre_allocated_segment_i_ds.as_ref(), "segments")?.start;
        Ok(vec![self.write(input, id, rows, true)?])
    }

    fn merge(mut self) -> Result<Vec<CompactionSegment>, String> {
        let inputs = &self.plan.segment_binlogs;
        let is_sorted = inputs.len() <= MERGE_SORT_INPUTS_MAX && inputs.iter().all(|input| input.is_sorted);
        self.rewrite(is_sorted)
    }

    /// Works like a merge, because the simulation does not care which row lands in which segment.
    fn cluster(mut self) -> Result<Vec<CompactionSegment>, String> {
        let key = self.plan.clustering_key_field;
        let is_key = self.schema.fields.iter().any(|field| field.field_id == key && field.is_clustering_key);
        if !is_key || self.plan.max_segment_rows <= 0 || self.plan.prefer_segment_rows <= 0 {
            return Err("a clustering needs a key and the size of segments".to_owned());
        }
        let segments = self.rewrite(false)?;
        self.write_partition_stats(&segments);
        Ok(segments)
    }

    /// The statistics list the unsorted output segments, as in Milvus. Their key ranges are omitted.
    fn write_partition_stats(&self, segments: &[CompactionSegment]) {
        let Some(first) = self.plan.segment_binlogs.first() else { return };
        let to_stats = |segment: &CompactionSegment| {
            (segment.segment_id, json!({ "fieldStats": [], "NumRows": segment.num_of_rows }))
        };
        let stats: BTreeMap<_, _> = segments.iter().map(to_stats).collect();
        let CompactionPlan { channel, plan_id, .. } = self.plan;
        let name = format!("part_stats/{}/{}/{channel}/{plan_id}", first.collection_id, first.partition_id);
        self.store.put_text(&name, &json!({ "segmentStats": stats, "Version": plan_id }).to_string());
    }

    fn rewrite(&mut self, is_sorted: bool) -> Result<Vec<CompactionSegment>, String> {
        let first = self.plan.segment_binlogs.first().ok_or("no segments")?;
        if self.plan.segment_binlogs.iter().any(|input| input.partition_id != first.partition_id) {
            return Err("segments of several partitions".to_owned());
        }
        if self.plan.max_size <= 0 {
            return Err("no max_size".to_owned());
        }
        let mut ids = id_range(self.plan.pre_allocated_segment_i_ds.as_ref(), "segments")?;
        let rows = self.live_rows()?;
        let max_rows = usize::try_from(self.plan.max_size / ROW_BYTES).unwrap_or(usize::MAX).max(1);
        // Without rows, there is still one segment in the result.
        let parts: Vec<&[Row]> = if rows.is_empty() { vec![&[]] } else { rows.chunks(max_rows).collect() };
        let mut outputs = Vec::new();
        for part in parts {
            let id = ids.next().ok_or("too few ids for segments")?;
            outputs.push(self.write(first, id, part.to_vec(), is_sorted)?);
        }
        Ok(outputs)
    }

    /// The rows of all inputs that are neither deleted nor expired.
    fn live_rows(&self) -> Result<Vec<Row>, String> {
        let (mut total, mut live) = (0, BTreeSet::new());
        for input in &self.plan.segment_binlogs {
            if input.level() == SegmentLevel::L0 {
                return Err(format!("segment {} has no rows", input.segment_id));
            }
            if !manifest::exists(self.store, &input.manifest) {
                return Err(format!("segment {} has lost its manifest", input.segment_id));
            }
            // With a manifest, a node reads only the deletes that the manifest lists.
            let deltalogs = if input.manifest.is_empty() { input.deltalogs.as_slice() } else { &[] };
            let mut deleted = BTreeMap::new();
            for row in self.read(BinlogKind::Deltas, input, deltalogs)? {
                let last = deleted.entry(row.key).or_insert(row.time_tick);
                *last = row.time_tick.max(*last);
            }
            // Every column group has all rows.
            let first = input.field_binlogs.first().map_or(&[][..], std::slice::from_ref);
            let rows = with_commit_ts(self.read(BinlogKind::Insert, input, first)?, input.commit_timestamp);
            for group in &input.field_binlogs {
                if self.read(BinlogKind::Insert, input, std::slice::from_ref(group))?.len() != rows.len() {
                    return Err(format!("segment {}: the groups of columns differ in length", input.segment_id));
                }
            }
            total += rows.len();
            let is_deleted = |row: &Row| deleted.get(&row.key).is_some_and(|tick| row.time_tick < *tick);
            live.extend(rows.into_iter().filter(|row| !is_deleted(row) && !self.is_expired(row)));
        }
        if i64::try_from(total) != Ok(self.plan.total_rows) {
            return Err(format!("there are {total} rows and not {}", self.plan.total_rows));
        }
        Ok(live.into_iter().collect())
    }

    fn is_expired(&self, row: &Row) -> bool {
        const NS_PER_MS: i64 = 1_000_000;
        let ttl_ms = u64::try_from(self.plan.collection_ttl / NS_PER_MS).unwrap_or(0);
        let now_ms = u64::try_from(self.plan.start_time).unwrap_or(0).saturating_mul(1000);
        let is_old = ttl_ms > 0 && physical_ms(row.time_tick).saturating_add(ttl_ms) <= now_ms;
        is_old || self.expiry.is_expired(row)
    }

    fn read(
        &self,
        kind: BinlogKind,
        input: &CompactionSegmentBinlogs,
        groups: &[FieldBinlog],
    ) -> Result<Vec<Row>, String> {
        self.store.read(kind, location_of(input, input.segment_id), groups)
    }

    fn write(
        &mut self,
        input: &CompactionSegmentBinlogs,
        id: i64,
        rows: Vec<Row>,
        is_sorted: bool,
    ) -> Result<CompactionSegment, String> {
        let num_of_rows = i64::try_from(rows.len()).unwrap_or(i64::MAX);
        let common = CompactionSegment {
            plan_id: self.plan.plan_id,
            segment_id: id,
            num_of_rows,
            channel: self.plan.channel.clone(),
            is_sorted,
            storage_version: STORAGE_VERSION,
            expir_quantiles: self.expiry.quantiles(&rows),
            ..CompactionSegment::default()
        };
        if rows.is_empty() {
            return Ok(common);
        }
        let location = location_of(input, id);
        let files = self.store.write(location, self.schema, &rows, || self.log_ids.next().unwrap_or_default());
        if self.log_ids.is_empty() {
            return Err("too few ids for logs".to_owned());
        }
        let build = statistics::StatsBuilder {
            store: self.store,
            root: &self.root,
            schema: self.schema,
            location,
            id: self.plan.plan_id,
            version: 0,
        };
        Ok(CompactionSegment {
            text_stats_logs: if is_sorted {
                build.text_indexes(self.plan.current_scalar_index_version)
            } else {
                BTreeMap::new()
            },
            insert_logs: self.to_report(BinlogKind::Insert, location, &files.inserts),
            field2_statslog_paths: self.to_report(BinlogKind::Stats, location, &files.stats),
            ..common
        })
    }

    /// Milvus reports binlogs by path, except after a sort compaction, which reports log ids.
    fn to_report(&self, kind: BinlogKind, location: SegmentPath, groups: &[FieldBinlog]) -> Vec<FieldBinlog> {
        if self.plan.r#type() == CompactionType::SortCompaction {
            return groups.to_vec();
        }
        let mut reported = with_paths(&self.root, kind, location, groups);
        reported.iter_mut().flat_map(|group| &mut group.binlogs).for_each(|binlog| binlog.log_id = 0);
        reported
    }

    /// Writes each delete to every target segment that may contain its key.
    fn compact_l0(mut self) -> Result<Vec<CompactionSegment>, String> {
        let segments = &self.plan.segment_binlogs;
        let (inputs, targets): (Vec<_>, Vec<_>) =
            segments.iter().partition(|segment| segment.level() == SegmentLevel::L0);
        if inputs.is_empty() || targets.is_empty() {
            return Err("no segments with deletes, or none with rows".to_owned());
        }
        let mut deletes = Vec::new();
        for input in inputs {
            deletes.extend(self.read(BinlogKind::Deltas, input, &input.deltalogs)?);
        }
        if i64::try_from(deletes.len()) != Ok(self.plan.total_rows) {
            return Err(format!("there are {} deletes and not {}", deletes.len(), self.plan.total_rows));
        }
        let mut changed = Vec::new();
        for target in targets {
            if target.field2_statslog_paths.iter().all(|group| group.binlogs.is_empty()) {
                return Err(format!("segment {} has no statistics of its keys", target.segment_id));
            }
            let statistics = self.read(BinlogKind::Stats, target, &target.field2_statslog_paths)?;
            let keys: BTreeSet<i64> = statistics.iter().map(|row| row.key).collect();
            let matching: Vec<Row> = deletes.iter().filter(|row| keys.contains(&row.key)).copied().collect();
            if matching.is_empty() {
                continue;
            }
            let (log_id, location) =
                (self.log_ids.next().ok_or("too few ids for logs")?, location_of(target, target.segment_id));
            let group = self.store.write_binlog(BinlogKind::Deltas, location, 0, log_id, &matching);
            changed.push(CompactionSegment {
                plan_id: self.plan.plan_id,
                segment_id: target.segment_id,
                deltalogs: self.to_report(BinlogKind::Deltas, location, &[group]),
                channel: self.plan.channel.clone(),
                ..CompactionSegment::default()
            });
        }
        Ok(changed)
    }
}

fn location_of(segment: &CompactionSegmentBinlogs, segment_id: i64) -> SegmentPath {
    SegmentPath { collection_id: segment.collection_id, partition_id: segment.partition_id, segment_id }
}
