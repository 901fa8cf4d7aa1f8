//! Compactions as Milvus' data node does them, from the plan and the files that it names alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::json;

use super::statistics;
use crate::expiry::Expiry;
use crate::fields::Fields;
use crate::manifest;
use crate::refusals::with_advice;
use crate::store::{Row, Store, committed};
use roost_core::objects::files::{Kind, Place, with_paths};
use roost_core::pb::data::{
    CompactionPlan, CompactionSegment, CompactionSegmentBinlogs, CompactionType, FieldBinlog, IdRange, SegmentLevel,
};
use roost_core::pb::schema::CollectionSchema;
use roost_core::state::physical_ms;

/// What a row takes in one file.
const ROW_BYTES: i64 = 16;
/// More sorted segments than this are merged into unsorted ones.
const SORTED_MAX: usize = 30;
const STORAGE_VERSION: i64 = 2;

/// What a plan says beside its segments.
struct Task<'p> {
    store: &'p Store,
    plan: &'p CompactionPlan,
    schema: &'p CollectionSchema,
    expiry: Expiry<'p>,
    /// Where all files begin.
    root: String,
    /// Ids for files that were not taken yet.
    logs: Range<i64>,
}

/// The segments of the result: new ones, or those that got deletes.
pub fn segments(store: &Store, fields: &Fields, plan: &CompactionPlan) -> Result<Vec<CompactionSegment>, String> {
    let settings = serde_json::from_str::<serde_json::Value>(&plan.json_params).map_err(|error| error.to_string())?;
    if !settings["storage_config"].is_object() {
        return Err("no storage_config".to_owned());
    }
    let logs = range(plan.pre_allocated_log_i_ds.as_ref(), "logs")?;
    if plan.begin_log_id != logs.start || plan.slot_usage <= 0 || plan.start_time <= 0 {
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
    let task = Task { store, plan, schema, expiry: Expiry::of(schema, fields), root, logs };
    match plan.r#type() {
        CompactionType::SortCompaction => task.sort(),
        CompactionType::MixCompaction => task.merge(),
        CompactionType::ClusteringCompaction => task.cluster(),
        CompactionType::Level0DeleteCompaction => task.delete(),
        other => Err(with_advice(&format!("no simulated node does {other:?}"))),
    }
}

fn range(ids: Option<&IdRange>, of: &str) -> Result<Range<i64>, String> {
    let ids = ids.map(|ids| ids.begin..ids.end).filter(|ids| ids.start > 0 && !ids.is_empty());
    ids.ok_or_else(|| format!("no ids for {of}"))
}

impl Task<'_> {
    fn sort(mut self) -> Result<Vec<CompactionSegment>, String> {
        let [input] = self.plan.segment_binlogs.as_slice() else { return Err("a sort takes one segment".to_owned()) };
        let rows = self.left()?;
        let id = range(self.plan.pre_allocated_segment_i_ds.as_ref(), "segments")?.start;
        Ok(vec![self.write(input, id, rows, true)?])
    }

    fn merge(mut self) -> Result<Vec<CompactionSegment>, String> {
        let inputs = &self.plan.segment_binlogs;
        let is_sorted = inputs.len() <= SORTED_MAX && inputs.iter().all(|input| input.is_sorted);
        self.rewrite(is_sorted)
    }

    /// Like a merge: which row comes to which segment is of no interest here.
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

    /// Names the unsorted segments, as Milvus' node does. The ranges of their keys are left out.
    fn write_partition_stats(&self, segments: &[CompactionSegment]) {
        let Some(first) = self.plan.segment_binlogs.first() else { return };
        let of_segment = |segment: &CompactionSegment| {
            (segment.segment_id, json!({ "fieldStats": [], "NumRows": segment.num_of_rows }))
        };
        let stats: BTreeMap<_, _> = segments.iter().map(of_segment).collect();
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
        let mut ids = range(self.plan.pre_allocated_segment_i_ds.as_ref(), "segments")?;
        let rows = self.left()?;
        let most = usize::try_from(self.plan.max_size / ROW_BYTES).unwrap_or(usize::MAX).max(1);
        // Without rows, there is still one segment in the result.
        let parts: Vec<&[Row]> = if rows.is_empty() { vec![&[]] } else { rows.chunks(most).collect() };
        let mut new = Vec::new();
        for part in parts {
            let id = ids.next().ok_or("too few ids for segments")?;
            new.push(self.write(first, id, part.to_vec(), is_sorted)?);
        }
        Ok(new)
    }

    /// The rows of all inputs that are neither deleted nor expired.
    fn left(&self) -> Result<Vec<Row>, String> {
        let (mut all, mut left) = (0, BTreeSet::new());
        for input in &self.plan.segment_binlogs {
            if input.level() == SegmentLevel::L0 {
                return Err(format!("segment {} has no rows", input.segment_id));
            }
            if !manifest::exists(self.store, &input.manifest) {
                return Err(format!("segment {} has lost its manifest", input.segment_id));
            }
            // With a manifest, a node reads only the deletes that it names.
            let deltalogs = if input.manifest.is_empty() { input.deltalogs.as_slice() } else { &[] };
            let mut deleted = BTreeMap::new();
            for row in self.read(Kind::Deltas, input, deltalogs)? {
                let last = deleted.entry(row.key).or_insert(row.time_tick);
                *last = row.time_tick.max(*last);
            }
            // Every group of columns has all rows.
            let first = input.field_binlogs.first().map_or(&[][..], std::slice::from_ref);
            let rows = committed(self.read(Kind::Insert, input, first)?, input.commit_timestamp);
            for group in &input.field_binlogs {
                if self.read(Kind::Insert, input, std::slice::from_ref(group))?.len() != rows.len() {
                    return Err(format!("segment {}: the groups of columns differ in length", input.segment_id));
                }
            }
            all += rows.len();
            let is_deleted = |row: &Row| deleted.get(&row.key).is_some_and(|at| row.time_tick < *at);
            left.extend(rows.into_iter().filter(|row| !is_deleted(row) && !self.is_expired(row)));
        }
        if i64::try_from(all) != Ok(self.plan.total_rows) {
            return Err(format!("there are {all} rows and not {}", self.plan.total_rows));
        }
        Ok(left.into_iter().collect())
    }

    fn is_expired(&self, row: &Row) -> bool {
        const NS_PER_MS: i64 = 1_000_000;
        let ttl_ms = u64::try_from(self.plan.collection_ttl / NS_PER_MS).unwrap_or(0);
        let now_ms = u64::try_from(self.plan.start_time).unwrap_or(0).saturating_mul(1000);
        let is_old = ttl_ms > 0 && physical_ms(row.time_tick).saturating_add(ttl_ms) <= now_ms;
        is_old || self.expiry.has_passed(row)
    }

    fn read(&self, kind: Kind, of: &CompactionSegmentBinlogs, groups: &[FieldBinlog]) -> Result<Vec<Row>, String> {
        self.store.read(kind, place(of, of.segment_id), groups)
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
        let place = place(input, id);
        let files = self.store.write(place, self.schema, &rows, || self.logs.next().unwrap_or_default());
        if self.logs.is_empty() {
            return Err("too few ids for logs".to_owned());
        }
        let build = statistics::Build {
            store: self.store,
            root: &self.root,
            schema: self.schema,
            place,
            id: self.plan.plan_id,
            version: 0,
        };
        Ok(CompactionSegment {
            text_stats_logs: if is_sorted {
                build.texts(self.plan.current_scalar_index_version)
            } else {
                BTreeMap::new()
            },
            insert_logs: self.named(Kind::Insert, place, &files.inserts),
            field2_statslog_paths: self.named(Kind::Stats, place, &files.stats),
            ..common
        })
    }

    /// As Milvus' node tells files: by name. Only a sort tells their numbers.
    fn named(&self, kind: Kind, place: Place, groups: &[FieldBinlog]) -> Vec<FieldBinlog> {
        if self.plan.r#type() == CompactionType::SortCompaction {
            return groups.to_vec();
        }
        let mut named = with_paths(&self.root, kind, place, groups);
        named.iter_mut().flat_map(|group| &mut group.binlogs).for_each(|log| log.log_id = 0);
        named
    }

    /// Every delete goes to each segment that may have its key.
    fn delete(mut self) -> Result<Vec<CompactionSegment>, String> {
        let segments = &self.plan.segment_binlogs;
        let (inputs, targets): (Vec<_>, Vec<_>) =
            segments.iter().partition(|segment| segment.level() == SegmentLevel::L0);
        if inputs.is_empty() || targets.is_empty() {
            return Err("no segments with deletes, or none with rows".to_owned());
        }
        let mut deletes = Vec::new();
        for input in inputs {
            deletes.extend(self.read(Kind::Deltas, input, &input.deltalogs)?);
        }
        if i64::try_from(deletes.len()) != Ok(self.plan.total_rows) {
            return Err(format!("there are {} deletes and not {}", deletes.len(), self.plan.total_rows));
        }
        let mut changed = Vec::new();
        for target in targets {
            if target.field2_statslog_paths.iter().all(|group| group.binlogs.is_empty()) {
                return Err(format!("segment {} has no statistics of its keys", target.segment_id));
            }
            let statistics = self.read(Kind::Stats, target, &target.field2_statslog_paths)?;
            let keys: BTreeSet<i64> = statistics.iter().map(|row| row.key).collect();
            let own: Vec<Row> = deletes.iter().filter(|row| keys.contains(&row.key)).copied().collect();
            if own.is_empty() {
                continue;
            }
            let (log_id, place) = (self.logs.next().ok_or("too few ids for logs")?, place(target, target.segment_id));
            let group = self.store.write_log(Kind::Deltas, place, 0, log_id, &own);
            changed.push(CompactionSegment {
                plan_id: self.plan.plan_id,
                segment_id: target.segment_id,
                deltalogs: self.named(Kind::Deltas, place, &[group]),
                channel: self.plan.channel.clone(),
                ..CompactionSegment::default()
            });
        }
        Ok(changed)
    }
}

fn place(segment: &CompactionSegmentBinlogs, segment_id: i64) -> Place {
    Place { collection_id: segment.collection_id, partition_id: segment.partition_id, segment_id }
}
