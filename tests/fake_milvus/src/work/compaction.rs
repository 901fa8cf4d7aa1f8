//! Runs compactions as a Milvus data node does, using only the plan and the files that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use roost_platform::objects::files::{BinlogKind, SegmentPath, with_paths};
use roost_state_machine::pb::data::{
    CompactionPlan, CompactionSegment, CompactionSegmentBinlogs, CompactionType, FieldBinlog, IdRange, SegmentLevel,
};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::state::{function_inputs, physical_ms};
use serde_json::json;

use super::statistics;
use crate::advice::with_advice;
use crate::expiry::RowExpiry;
use crate::fields::FieldStore;
use crate::store::{Row, SegmentFiles, SimStore, primary_field_id, with_commit_ts};
use crate::v3::{BLOOM_FILTER, LongValues, TextSource, V2, V3, V3Segment, has_text};

/// Begins the reason of a plan that a real node does not survive.
pub const PANIC: &str = "a real node panics";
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
    /// The storage version of the output.
    storage_version: i64,
    long_values: LongValues,
    /// The share of unused values from which LOB files are rewritten.
    hole_ratio: f64,
}

/// Runs the plan. Returns the new segments or, for an L0 compaction, the segments that received deletes.
pub fn run(
    store: &SimStore,
    fields: &FieldStore,
    plan: &CompactionPlan,
    is_v3: bool,
) -> Result<Vec<CompactionSegment>, String> {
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
    let storage_version = if settings["use_loon_ffi"] == true || has_text(schema) { V3 } else { V2 };
    if settings["storage_version"] != storage_version {
        return Err(format!("the plan needs the storage version {storage_version}"));
    }
    if !is_v3 && (storage_version == V3 || plan.segment_binlogs.iter().any(|input| !input.manifest.is_empty())) {
        return Err("Milvus 2.6 has no Storage V3".to_owned());
    }
    if plan.r#type() != CompactionType::Level0DeleteCompaction {
        plan.segment_binlogs.iter().try_for_each(|input| check_functions(store, schema, input, is_v3))?;
    }
    let hole_ratio = match plan.r#type() {
        CompactionType::SortCompaction => f64::INFINITY,
        CompactionType::MixCompaction => settings["lob_hole_ratio_threshold"].as_f64().unwrap_or_default(),
        _ => 0.0,
    };
    let expiry = RowExpiry::new(schema, fields);
    let long_values = LongValues::default();
    let task = Task { store, plan, schema, expiry, root, log_ids, storage_version, long_values, hole_ratio };
    match plan.r#type() {
        CompactionType::SortCompaction => task.sort(),
        CompactionType::MixCompaction => task.merge(),
        CompactionType::ClusteringCompaction => task.cluster(),
        CompactionType::Level0DeleteCompaction => task.compact_l0(),
        other => Err(with_advice(&format!("no simulated node does {other:?}"))),
    }
}

/// A node of Milvus 3.0 computes the function outputs that a segment lacks, and panics if it lacks their inputs too.
fn check_functions(
    store: &SimStore,
    schema: &CollectionSchema,
    input: &CompactionSegmentBinlogs,
    is_v3: bool,
) -> Result<(), String> {
    if schema.functions.is_empty() {
        return Ok(());
    }
    let manifest = V3Segment::open(store, &input.manifest)?;
    let has_field = |id: &i64| match &manifest {
        Some(segment) => segment.has_field(*id),
        None => input.field_binlogs.iter().any(|group| group.field_id == *id || group.child_fields.contains(id)),
    };
    for function in schema.functions.iter().filter(|function| !function.output_field_ids.iter().all(has_field)) {
        if !is_v3 {
            return Err(format!("Milvus 2.6 cannot compute {} for segment {}", function.name, input.segment_id));
        }
        if !function_inputs(schema, function).iter().all(has_field) {
            return Err(format!("{PANIC}: segment {} lacks an input of {}", input.segment_id, function.name));
        }
    }
    Ok(())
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
        let max_rows = usize::try_from(self.plan.max_size / self.store.row_bytes).unwrap_or(usize::MAX).max(1);
        // Without rows, there is still one segment in the result.
        let parts: Vec<&[Row]> = if rows.is_empty() { vec![&[]] } else { rows.chunks(max_rows).collect() };
        // Two outputs never share a LOB file.
        if parts.len() > 1 {
            self.hole_ratio = 0.0;
        }
        let mut outputs = Vec::new();
        for part in parts {
            let id = ids.next().ok_or("too few ids for segments")?;
            outputs.push(self.write(first, id, part.to_vec(), is_sorted)?);
        }
        Ok(outputs)
    }

    /// The rows of all inputs that are neither deleted nor expired.
    fn live_rows(&mut self) -> Result<Vec<Row>, String> {
        let mut total = 0;
        let mut live = BTreeSet::new();
        for input in &self.plan.segment_binlogs {
            if input.level() == SegmentLevel::L0 {
                return Err(format!("segment {} has no rows", input.segment_id));
            }
            let (rows, deletes) = self.read_input(input)?;
            let rows = with_commit_ts(rows, input.commit_timestamp);
            let mut deleted = BTreeMap::new();
            for row in deletes {
                let last = deleted.entry(row.key).or_insert(row.time_tick);
                *last = row.time_tick.max(*last);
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

    /// Returns the rows and the deletes. With a manifest, the plan's binlogs and deltalogs are ignored.
    fn read_input(&mut self, input: &CompactionSegmentBinlogs) -> Result<(Vec<Row>, Vec<Row>), String> {
        if let Some(segment) = V3Segment::open(self.store, &input.manifest)? {
            self.long_values.add(&segment)?;
            return Ok((segment.rows()?, segment.deletes()?));
        }
        let deletes = self.read(BinlogKind::Deltas, input, &input.deltalogs)?;
        // Every column group has all rows.
        let rows = self.read(BinlogKind::Insert, input, input.field_binlogs.get(..1).unwrap_or_default())?;
        for group in &input.field_binlogs {
            if self.read(BinlogKind::Insert, input, std::slice::from_ref(group))?.len() != rows.len() {
                return Err(format!("segment {}: the groups of columns differ in length", input.segment_id));
            }
        }
        Ok((rows, deletes))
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
            storage_version: self.storage_version,
            expir_quantiles: self.expiry.quantiles(&rows),
            ..CompactionSegment::default()
        };
        if rows.is_empty() {
            return Ok(common);
        }
        let location = location_of(input, id);
        let mut segment = (self.storage_version == V3).then(|| V3Segment::new(self.store, &self.root, location));
        let texts = TextSource::Compaction { inputs: &self.long_values, hole_ratio: self.hole_ratio };
        let next_id = || self.log_ids.next().unwrap_or_default();
        let files = match &mut segment {
            Some(v3) => SegmentFiles { inserts: v3.append(self.schema, &rows, texts, next_id), stats: Vec::new() },
            None => self.store.write(location, self.schema, &rows, next_id),
        };
        if self.log_ids.is_empty() {
            return Err("too few ids for logs".to_owned());
        }
        let mut build = statistics::StatsBuilder {
            store: self.store,
            segment,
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
            manifest: build.commit()?,
            ..common
        })
    }

    /// Milvus reports binlogs by path, except after a sort compaction, which reports log ids.
    fn to_report(&self, kind: BinlogKind, location: SegmentPath, groups: &[FieldBinlog]) -> Vec<FieldBinlog> {
        if self.plan.r#type() == CompactionType::SortCompaction {
            return groups.to_vec();
        }
        let mut reported = with_paths(&self.root, kind, location, groups);
        for binlog in reported.iter_mut().flat_map(|group| &mut group.binlogs) {
            binlog.log_id = 0;
        }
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
            let segment = V3Segment::open(self.store, &target.manifest)?;
            let statistics = match &segment {
                Some(segment) => segment.statistics(BLOOM_FILTER, primary_field_id(self.schema))?,
                None if target.field2_statslog_paths.iter().all(|group| group.binlogs.is_empty()) => {
                    return Err(format!("segment {} has no statistics of its keys", target.segment_id));
                }
                None => self.read(BinlogKind::Stats, target, &target.field2_statslog_paths)?,
            };
            let keys: BTreeSet<i64> = statistics.iter().map(|row| row.key).collect();
            let matching: Vec<Row> = deletes.iter().filter(|row| keys.contains(&row.key)).copied().collect();
            if matching.is_empty() {
                continue;
            }
            let log_id = self.log_ids.next().ok_or("too few ids for logs")?;
            let location = location_of(target, target.segment_id);
            let deltalogs = if let Some(segment) = segment {
                vec![segment.write_deletes(log_id, &matching)]
            } else {
                let group = self.store.write_binlog(BinlogKind::Deltas, location, 0, log_id, &matching);
                self.to_report(BinlogKind::Deltas, location, &[group])
            };
            changed.push(CompactionSegment {
                plan_id: self.plan.plan_id,
                segment_id: target.segment_id,
                deltalogs,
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
