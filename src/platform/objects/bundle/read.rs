//! Reads a snapshot's files into Roost's records. They are untrusted: no path may leave their root.

use std::collections::BTreeMap;

use roost_state_machine::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_state_machine::pb::data::{Binlog, FieldBinlog, JsonKeyStats, SnapshotLayout, TextIndexStats};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;
use roost_state_machine::state::data::collection_snapshot::JSON_FORMAT_MIN;
use roost_state_machine::state::data::segment::{ManifestPath, V3, may_list_files};
use serde_json::Value;

use super::{FILES_DIR, SnapshotFiles, avro, json_dir, metadata, text_dir};
use crate::objects::StorageClient;
use crate::objects::copier::CopyError;
use crate::objects::files::{
    BinlogKind, SegmentPath, binlog_path, index_prefix, join_root, parse_log_id, without_paths,
};
use crate::objects::manifest::{Manifest, ManifestFile};

/// Enough for about 100,000 segments.
const METADATA_BYTES_MAX: u64 = 64 << 20;
const SEGMENT_BYTES_MAX: u64 = 16 << 20;
/// Merging groups takes quadratic time. Milvus may list one for each compaction of deletes.
const GROUPS_MAX: usize = 10_000;
/// Maximum number of rows or bytes of anything, so that sums cannot overflow.
const SIZE_MAX: i64 = 1 << 40;

pub struct SnapshotReader {
    pub name: String,
    pub definition: store::SnapshotDefinition,
    /// The directory of the segments' files, relative to the root.
    pub files_dir: &'static str,
    /// The files that describe the segments, relative to the root.
    pub segments: Vec<String>,
    /// Sorted. Older versions leave it empty.
    pub segment_ids: Vec<i64>,
    store: StorageClient,
    collection_id: i64,
    version: i32,
    /// The key of `files_dir` when the files were written, with a slash. A bundle may have moved since.
    written_dir: String,
    manifests: BTreeMap<i64, String>,
}

fn invalid(file: &str, reason: &str) -> CopyError {
    CopyError::Permanent(format!("invalid snapshot file {file}: {}", reason.chars().take(512).collect::<String>()))
}

impl SnapshotReader {
    /// Reads the metadata file. The root path of `store` is the directory that has `snapshots`.
    pub async fn open(store: StorageClient, files: SnapshotFiles) -> Result<Self, CopyError> {
        let name = files.metadata();
        let bytes = store.read_at_most(&name, METADATA_BYTES_MAX).await?;
        let mut metadata = metadata::decode(&bytes).map_err(|reason| invalid(&name, &reason))?;
        let info = metadata.snapshot_info.take().unwrap_or_default();
        if (info.collection_id, info.id) != (files.collection_id, files.id) {
            return Err(invalid(&name, "its ids do not match its name"));
        }
        let first = metadata.manifest_list.first().and_then(|path| path.rsplit_once(&files.segments_dir()));
        let (root, _) = first.unwrap_or_default();
        let segments: Result<_, _> =
            metadata.manifest_list.iter().map(|path| below(root, path).map(str::to_owned)).collect();
        let is_bundle = metadata.layout() == SnapshotLayout::SelfContained;
        metadata.segment_ids.sort_unstable();
        Ok(SnapshotReader {
            name: info.name,
            definition: metadata::to_definition(&metadata),
            files_dir: if is_bundle { FILES_DIR } else { "" },
            segments: segments.map_err(|reason| invalid(&name, &reason))?,
            segment_ids: metadata.segment_ids,
            store,
            collection_id: files.collection_id,
            version: metadata.format_version,
            written_dir: if is_bundle { format!("{root}{FILES_DIR}/") } else { root.to_owned() },
            manifests: metadata
                .storagev2_manifest_list
                .into_iter()
                .map(|entry| (entry.segment_id, entry.manifest))
                .collect(),
        })
    }

    /// Reads one of `segments`. The pointer to its manifest gets the cluster's root path, `own_root`.
    pub async fn segment(&self, name: &str, own_root: &str) -> Result<store::SnapshotSegment, CopyError> {
        let bytes = self.store.read_at_most(name, SEGMENT_BYTES_MAX).await?;
        let convert = |record: Value| {
            let segment = self.row(&record, own_root)?;
            Converter { reader: self, segment, names: BTreeMap::new() }.convert(&record)
        };
        let mut member =
            avro::decode(&bytes, self.version).and_then(convert).map_err(|reason| invalid(name, &reason))?;
        if let (Some(segment), Some(files)) = (&mut member.segment, &mut member.files) {
            if segment.has_manifest() {
                self.read_manifest(segment, files).await?;
            }
            let has_rows = files.binlogs.iter().any(|group| !group.binlogs.is_empty());
            if segment.rows > 0 && segment.level() != SegmentLevel::L0 && !has_rows {
                return Err(invalid(name, "it has rows, but no files"));
            }
            let logs = files.binlogs.iter().chain(&files.deltalogs).flat_map(|group| &group.binlogs);
            segment.disk_bytes = logs.map(|log| log.log_size.unsigned_abs()).fold(0, u64::saturating_add);
        }
        Ok(member)
    }

    fn row(&self, record: &Value, own_root: &str) -> Result<store::Segment, String> {
        let position = |name: &str| -> Result<_, String> {
            let timestamp = long(&record[name], "timestamp")?.cast_unsigned();
            Ok(Some(MsgPosition { timestamp, ..Default::default() }))
        };
        let mut row = store::Segment {
            id: long(record, "segment_id")?,
            collection_id: self.collection_id,
            partition_id: long(record, "partition_id")?,
            vchannel: text(&record["channel_name"]).to_owned(),
            state: SegmentState::Flushed.into(),
            level: optional_int(record, "segment_level"),
            rows: size(record, "num_of_rows")?,
            start_position: position("start_position")?,
            dml_position: position("dml_position")?,
            storage_version: long(record, "storage_version")?,
            sorted: record["is_sorted"] == true,
            commit_ts: long(record, "commit_timestamp").unwrap_or(0).cast_unsigned(),
            ..Default::default()
        };
        if SegmentLevel::try_from(row.level).map_err(|_| "its level is unknown")? == SegmentLevel::Legacy {
            row.set_level(SegmentLevel::L1);
        }
        match (row.storage_version, self.manifests.get(&row.id)) {
            (V3, Some(pointer)) if row.level() != SegmentLevel::L0 => {
                let dir = SegmentPath::of(&row).insert_dir();
                let path = ManifestPath::parse(pointer).ok_or("the path of its manifest is damaged")?;
                if below(&self.written_dir, &path.base_path)? != dir {
                    return Err(format!("its manifest is outside {dir}"));
                }
                row.manifest_path = ManifestPath { base_path: join_root(own_root, &dir), ..path }.to_json();
            }
            (V3, pointer) if row.level() == SegmentLevel::L0 && pointer.is_none_or(|path| !may_list_files(path)) => {}
            (0..V3, None) => {}
            (version, _) => return Err(format!("Roost does not support this kind of storage version {version}")),
        }
        Ok(row)
    }

    /// Checks a V3 manifest. Milvus exports no summary of such a segment's rows, so it is made from the manifest.
    async fn read_manifest(&self, segment: &store::Segment, files: &mut store::SegmentFiles) -> Result<(), CopyError> {
        let file = ManifestFile::of(segment)?;
        if !file.is_written() {
            files.binlogs.clear();
            return Ok(());
        }
        let name = join_root(self.files_dir, &file.name());
        let dir = join_root(self.files_dir, &SegmentPath::of(segment).insert_dir());
        let damaged = |reason: String| invalid(&name, &reason);
        let bytes = self.store.read_at_most(&name, SEGMENT_BYTES_MAX).await?;
        Manifest::decode(&bytes).and_then(|manifest| manifest.files(&dir)).map_err(damaged)?;
        let rows = |group: &FieldBinlog| group.binlogs.iter().map(|log| log.entries_num).fold(0, i64::saturating_add);
        if files.binlogs.iter().map(rows).max() == Some(segment.rows) {
            return Ok(());
        }
        files.binlogs.clear();
        let manifest = avro::decode(&bytes, self.version).map_err(damaged)?;
        for group in list(&manifest, "column_groups").map_err(damaged)? {
            let mut log_size = 0;
            for file in list(group, "files").map_err(damaged)? {
                let bytes = self.store.size(&format!("{dir}/_data/{}", text(&file["path"]))).await?;
                log_size = SIZE_MAX.min(i64::saturating_add_unsigned(log_size, bytes));
            }
            let timestamp_from = segment.begin_ts();
            let timestamp_to = segment.end_ts().unwrap_or_default();
            let summary = Binlog {
                entries_num: segment.rows,
                timestamp_from,
                timestamp_to,
                log_size,
                memory_size: log_size,
                ..Default::default()
            };
            let columns = list(group, "columns").map_err(damaged)?;
            let child_fields: Vec<i64> = columns.iter().filter_map(|column| text(column).parse().ok()).collect();
            let field_id = child_fields.iter().copied().min().unwrap_or(0);
            let format = text(&group["format"]).into();
            files.binlogs.push(FieldBinlog { field_id, binlogs: vec![summary], child_fields, format });
        }
        Ok(())
    }
}

/// Converts the file lists of one segment.
struct Converter<'r> {
    reader: &'r SnapshotReader,
    segment: store::Segment,
    /// Maps the name that Roost derives from the records to the actual name.
    names: BTreeMap<String, String>,
}

impl Converter<'_> {
    fn convert(mut self, record: &Value) -> Result<store::SnapshotSegment, String> {
        let mut files = store::SegmentFiles {
            binlogs: self.logs(BinlogKind::Insert, list(record, "binlog_files")?)?,
            statslogs: self.logs(BinlogKind::Stats, list(record, "statslog_files")?)?,
            deltalogs: self.logs(BinlogKind::Deltas, list(record, "deltalog_files")?)?,
            bm25_logs: self.logs(BinlogKind::Bm25, list(record, "bm25_statslog_files")?)?,
            ..Default::default()
        };
        let location = SegmentPath::of(&self.segment);
        for entry in list(record, "text_index_files")? {
            let mut text = statistics(entry)?;
            text.files = self.statistics_files(&text_dir(location, text.field_id, &text), entry)?;
            files.text_stats.insert(text.field_id, text);
        }
        for entry in list(record, "json_key_index_files")? {
            let TextIndexStats { field_id, version, log_size, memory_size, build_id, .. } = statistics(entry)?;
            let mut json = JsonKeyStats { field_id, version, log_size, memory_size, build_id, ..Default::default() };
            json.json_key_stats_data_format = counter(&entry["stats"], "json_key_stats_data_format")?;
            if json.json_key_stats_data_format >= JSON_FORMAT_MIN {
                json.files = self.statistics_files(&json_dir(location, field_id, &json), entry)?;
                files.json_stats.insert(field_id, json);
            }
        }
        let builds = list(record, "index_files")?.iter().filter_map(|build| self.index(build).transpose());
        let indexes = builds.collect::<Result<_, _>>()?;
        self.names.retain(|derived, actual| derived != actual);
        Ok(store::SnapshotSegment {
            segment: Some(self.segment),
            files: Some(files),
            indexes,
            moved_files: self.names,
            needs_trim: false,
        })
    }

    fn add_name(&mut self, derived: String, path: &str) -> Result<(), String> {
        let actual = below(&self.reader.written_dir, path)?;
        match self.names.insert(derived, actual.to_owned()) {
            Some(other) if other != actual => Err(format!("{other:?} and {actual:?} would get the same name")),
            _ => Ok(()),
        }
    }

    fn logs(&mut self, kind: BinlogKind, groups: &[Value]) -> Result<Vec<FieldBinlog>, String> {
        if groups.len() > GROUPS_MAX {
            return Err(format!("it has more than {GROUPS_MAX} groups of files"));
        }
        let mut converted = Vec::new();
        for group in groups {
            let field_id = counter(group, "field_id")?;
            let mut binlogs = Vec::new();
            for log in list(group, "binlogs")? {
                let mut log_id = long(log, "log_id")?;
                let path = text(&log["log_path"]);
                if !self.segment.has_manifest() {
                    log_id = parse_log_id(path).ok_or_else(|| format!("the path {path:?} has no log id"))?;
                    self.add_name(binlog_path("", kind, SegmentPath::of(&self.segment), field_id, log_id), path)?;
                }
                binlogs.push(Binlog {
                    entries_num: long(log, "entries_num")?,
                    timestamp_from: long(log, "timestamp_from")?.cast_unsigned(),
                    timestamp_to: long(log, "timestamp_to")?.cast_unsigned(),
                    log_size: long(log, "log_size")?,
                    memory_size: long(log, "memory_size")?,
                    log_id,
                    ..Default::default()
                });
            }
            let child_fields =
                list(group, "child_fields").unwrap_or_default().iter().filter_map(Value::as_i64).collect();
            converted.push(FieldBinlog { field_id, binlogs, child_fields, format: text(&group["format"]).to_owned() });
        }
        without_paths(&converted).map_err(|error| error.to_string())
    }

    /// Returns the names relative to `dir`.
    fn statistics_files(&mut self, dir: &str, entry: &Value) -> Result<Vec<String>, String> {
        let own_dir = format!("/{}/{}/", self.segment.id, long(entry, "field_id")?);
        let mut names = Vec::new();
        for path in list(&entry["stats"], "files")?.iter().map(text) {
            // Nodes take the names of a V3 segment's files from its manifest.
            let relative = path.split_once(&own_dir).filter(|_| !self.segment.has_manifest());
            if let Some((_, name)) = relative {
                self.add_name(format!("{dir}/{name}"), path)?;
            }
            names.push(below("", relative.map_or(path, |(_, name)| name))?.to_owned());
        }
        Ok(names)
    }

    /// Returns `None` for a build without files, and for that of a dropped index.
    fn index(&mut self, build: &Value) -> Result<Option<store::SegmentIndex>, String> {
        let index_id = long(build, "index_id")?;
        let paths = list(build, "index_file_paths")?;
        let index = self.reader.definition.indexes.iter().find(|index| index.id == index_id);
        let Some(index) = index.filter(|_| !paths.is_empty()) else { return Ok(None) };
        let index_type = index.index_params.iter().find(|param| param.key == INDEX_TYPE);
        let mut row = store::SegmentIndex {
            segment_id: self.segment.id,
            index_id,
            collection_id: self.segment.collection_id,
            partition_id: self.segment.partition_id,
            build_id: long(build, "build_id")?,
            rows: self.segment.rows,
            state: IndexState::Finished.into(),
            // For Roost, version 0 has no files.
            version: counter(build, "index_version")?.max(1),
            index_type: index_type.map(|param| param.value.clone()).unwrap_or_default(),
            disk_bytes: size(build, "serialized_size")?.unsigned_abs(),
            memory_bytes: size(build, "mem_size")?.unsigned_abs(),
            engine_version: optional_int(build, "current_index_version"),
            scalar_engine_version: optional_int(build, "current_scalar_index_version"),
            ..Default::default()
        };
        for path in paths.iter().map(text) {
            let name = path.rsplit('/').next().unwrap_or_default();
            self.add_name(format!("{}/{name}", index_prefix("", &row)), path)?;
            row.files.push(name.to_owned());
        }
        Ok(Some(row))
    }
}

/// Reads what text indexes and JSON statistics have in common, except their files.
fn statistics(entry: &Value) -> Result<TextIndexStats, String> {
    let stats = &entry["stats"];
    Ok(TextIndexStats {
        field_id: counter(entry, "field_id")?,
        version: counter(stats, "version")?,
        files: Vec::new(),
        log_size: size(stats, "log_size")?,
        memory_size: size(stats, "memory_size")?,
        build_id: long(stats, "build_id")?,
        current_scalar_index_version: optional_int(stats, "current_scalar_index_version"),
    })
}

/// Returns a path relative to `dir`, which is empty or ends with a slash.
fn below<'p>(dir: &str, path: &'p str) -> Result<&'p str, String> {
    let name = path.trim_start_matches('/').strip_prefix(dir.trim_start_matches('/'));
    let is_plain = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(char::is_control);
    name.filter(|name| name.split('/').all(is_plain)).ok_or_else(|| format!("the path {path:?} is outside {dir:?}"))
}

fn long(record: &Value, name: &str) -> Result<i64, String> {
    record[name].as_i64().ok_or_else(|| format!("it lacks the number {name}"))
}

fn size(record: &Value, name: &str) -> Result<i64, String> {
    Some(long(record, name)?).filter(|size| (0..=SIZE_MAX).contains(size)).ok_or_else(|| out_of_range(name))
}

/// A number that stays in the path of a copy. Garbage collection would take a large one for another cluster's id.
fn counter(record: &Value, name: &str) -> Result<i64, String> {
    i32::try_from(long(record, name)?).map(i64::from).map_err(|_| out_of_range(name))
}

fn out_of_range(name: &str) -> String {
    format!("its {name} is out of range")
}

fn optional_int(record: &Value, name: &str) -> i32 {
    record[name].as_i64().and_then(|number| number.try_into().ok()).unwrap_or(0)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list<'v>(record: &'v Value, name: &str) -> Result<&'v [Value], String> {
    record[name].as_array().map(Vec::as_slice).ok_or_else(|| format!("it lacks the list {name}"))
}
