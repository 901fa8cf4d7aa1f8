//! The import tasks of simulated data nodes. A path like `/import/1-500.json` stands for a file with one row for each
//! key in that range; only binlogs exist beside them. Rows under `/backup/` have old timestamps.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use prost::Message;
use roost_platform::objects::files::{BinlogKind, SegmentPath};
use roost_state_machine::error::ok_status;
use roost_state_machine::pb::data::{
    FieldBinlog, ImportFileStats, ImportRequest, ImportSegmentInfo, ImportTaskStateV2, PartitionImportStats,
    PreImportRequest, QueryImportResponse, QueryPreImportResponse,
};
use roost_state_machine::pb::index::StorageConfig;
use roost_state_machine::pb::internal::ImportFile;
use roost_state_machine::pb::schema::CollectionSchema;

use super::advice::with_advice;
use super::binlog_import;
use super::data_node::TaskResult;
use super::query_state::{MilvusError, code};
use super::store::{Row, SegmentFiles, SimStore};
use super::v3::{TextSource, V2, V3, V3Segment, has_text};
use super::work::{FAILED, FINISHED};

const ROW_BYTES: i64 = 48;
/// Rows imported from a backup keep their timestamps, which are one hour old here.
const BACKUP_AGE: u64 = 3_600_000 << 18;

/// Keys by vchannel and partition.
type KeysByShard = BTreeMap<(String, i64), Vec<i64>>;

/// The fields that `PreImportRequest` and `ImportRequest` share.
struct Task<'r> {
    ids: [i64; 3],
    partitions: &'r [i64],
    vchannels: &'r [String],
    schema: Option<&'r CollectionSchema>,
    files: &'r [ImportFile],
    storage: Option<&'r StorageConfig>,
    slot: i64,
}

impl Task<'_> {
    /// Fails if the request lacks a field that a real node requires.
    fn check(&self) -> Result<(), MilvusError> {
        let has_key = |schema: &CollectionSchema| schema.fields.iter().any(|field| field.is_primary_key);
        let has_type = |storage: &StorageConfig| !storage.storage_type.is_empty();
        let checks = [
            (self.ids.contains(&0), "an id of the job, the task or the collection"),
            (self.partitions.is_empty(), "partitions"),
            (self.vchannels.is_empty(), "vchannels"),
            (!self.schema.is_some_and(has_key), "a schema with a primary key"),
            (self.files.is_empty() || self.files.iter().any(|file| file.id == 0 || file.paths.is_empty()), "files"),
            (!self.storage.is_some_and(has_type), "the object store"),
            (self.slot <= 0, "slots"),
        ];
        match checks.into_iter().find(|(is_missing, _)| *is_missing) {
            Some((_, what)) => Err(MilvusError(code::INTERNAL, format!("the import lacks {what}"))),
            None => Ok(()),
        }
    }

    /// Assigns the keys of a file to vchannels, as the simulated proxy does, and to partitions.
    fn shard_keys(&self, file: &ImportFile) -> Result<KeysByShard, String> {
        let mut sharded = KeysByShard::new();
        for path in &file.paths {
            for key in parse_key_range(path).ok_or_else(|| with_advice(&format!("there is no file {path}")))? {
                let shards = i64::try_from(self.vchannels.len()).unwrap_or(1);
                let vchannel = usize::try_from(key.rem_euclid(shards)).ok().and_then(|index| self.vchannels.get(index));
                let quotient = usize::try_from(key.div_euclid(shards)).unwrap_or_default();
                let partition = self.partitions.get(quotient % self.partitions.len().max(1));
                let (Some(vchannel), Some(partition)) = (vchannel, partition) else { continue };
                sharded.entry((vchannel.clone(), *partition)).or_default().push(key);
            }
        }
        Ok(sharded)
    }
}

/// Returns the keys that a path stands for.
fn parse_key_range(path: &str) -> Option<RangeInclusive<i64>> {
    let (first, last) = path.rsplit('/').next()?.strip_suffix(".json")?.split_once('-')?;
    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn to_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn decode_error(error: prost::DecodeError) -> MilvusError {
    MilvusError(code::INTERNAL, error.to_string())
}

/// Counts the rows of files, by vchannel and partition. `payload` is a `PreImportRequest`.
pub fn pre_import(_store: &SimStore, payload: &[u8]) -> Result<TaskResult, MilvusError> {
    let request = PreImportRequest::decode(payload).map_err(decode_error)?;
    let task = Task {
        ids: [request.job_id, request.task_id, request.collection_id],
        partitions: &request.partition_i_ds,
        vchannels: &request.vchannels,
        schema: request.schema.as_ref(),
        files: &request.import_files,
        storage: request.storage_config.as_ref(),
        slot: request.task_slot,
    };
    task.check()?;
    let stats = task.files.iter().map(|file| Ok(build_file_stats(file, &task.shard_keys(file)?))).collect();
    let (state, reason, file_stats) = split_result(stats);
    let payload = QueryPreImportResponse {
        status: Some(ok_status()),
        task_id: request.task_id,
        state: state.into(),
        reason: reason.clone(),
        file_stats,
        ..QueryPreImportResponse::default()
    };
    Ok(TaskResult { state: job_state(state), reason, payload: payload.encode_to_vec() })
}

fn build_file_stats(file: &ImportFile, sharded: &KeysByShard) -> ImportFileStats {
    let mut hashed_stats: BTreeMap<String, PartitionImportStats> = BTreeMap::new();
    for ((vchannel, partition), keys) in sharded {
        let stats = hashed_stats.entry(vchannel.clone()).or_default();
        stats.partition_rows.insert(*partition, to_i64(keys.len()));
        stats.partition_data_size.insert(*partition, to_i64(keys.len()) * ROW_BYTES);
    }
    let rows = to_i64(sharded.values().map(Vec::len).sum());
    ImportFileStats {
        import_file: Some(file.clone()),
        file_size: rows * 4 * ROW_BYTES,
        total_rows: rows,
        total_memory_size: rows * ROW_BYTES,
        hashed_stats,
    }
}

/// Writes the rows of files into segments. `payload` is an `ImportRequest`.
pub fn import(store: &SimStore, payload: &[u8]) -> Result<TaskResult, MilvusError> {
    let request = ImportRequest::decode(payload).map_err(decode_error)?;
    let task = Task {
        ids: [request.job_id, request.task_id, request.collection_id],
        partitions: &request.partition_i_ds,
        vchannels: &request.vchannels,
        schema: request.schema.as_ref(),
        files: &request.files,
        storage: request.storage_config.as_ref(),
        slot: request.task_slot,
    };
    task.check()?;
    let needs_v3 = task.schema.is_some_and(has_text) && !binlog_import::is_of_deletes(&request);
    let version = if request.use_loon_ffi || needs_v3 { V3 } else { V2 };
    if request.cluster_id.is_empty() || request.ts == 0 || request.storage_version != version {
        let detail = "the import lacks the cluster, the time of the rows or the format of segments".to_owned();
        return Err(MilvusError(code::INTERNAL, detail));
    }
    let (state, reason, import_segments_info) = split_result(write(store, &request, &task));
    let payload = QueryImportResponse {
        status: Some(ok_status()),
        task_id: request.task_id,
        state: state.into(),
        reason: reason.clone(),
        import_segments_info,
        ..QueryImportResponse::default()
    };
    Ok(TaskResult { state: job_state(state), reason, payload: payload.encode_to_vec() })
}

/// Returns the rows to write, by vchannel and partition.
fn read(
    store: &SimStore,
    request: &ImportRequest,
    task: &Task<'_>,
) -> Result<BTreeMap<(String, i64), Vec<Row>>, String> {
    if let Some(rows) = binlog_import::read(store, request) {
        let ([vchannel], [partition]) = (task.vchannels, task.partitions) else {
            return Err(with_advice("no simulated node spreads binlogs over shards or partitions"));
        };
        let rows = rows?;
        return Ok(BTreeMap::from_iter((!rows.is_empty()).then(|| ((vchannel.clone(), *partition), rows))));
    }
    let is_backup = task.files.iter().flat_map(|file| &file.paths).any(|path| path.starts_with("/backup/"));
    let time_tick = if is_backup { request.ts.saturating_sub(BACKUP_AGE) } else { request.ts };
    let mut sharded = BTreeMap::<_, Vec<Row>>::new();
    for file in task.files {
        for (location, keys) in task.shard_keys(file)? {
            sharded.entry(location).or_default().extend(keys.into_iter().map(|key| Row { time_tick, key, id: 0 }));
        }
    }
    Ok(sharded)
}

fn write(store: &SimStore, request: &ImportRequest, task: &Task<'_>) -> Result<Vec<ImportSegmentInfo>, String> {
    let sharded = read(store, request, task)?;
    let schema = request.schema.clone().unwrap_or_default();
    let range = request.id_range.as_ref().ok_or("there are no ids")?;
    let mut ids = range.begin..range.end;
    // Every row gets an id, whether or not it is also the key.
    let is_of_deletes = binlog_import::is_of_deletes(request);
    let rows: usize = if is_of_deletes { 0 } else { sharded.values().map(Vec::len).sum() };
    ids.nth(rows).ok_or_else(|| format!("{} ids do not suffice for {rows} rows", range.end - range.begin))?;
    let mut written = Vec::new();
    for ((vchannel, partition), rows) in sharded {
        let is_target = |segment: &&roost_state_machine::pb::data::ImportRequestSegment| {
            segment.vchannel == vchannel && segment.partition_id == partition
        };
        let segment = request.request_segments.iter().find(is_target);
        let segment = segment.ok_or_else(|| format!("no segment for partition {partition} in {vchannel}"))?;
        let location = SegmentPath {
            collection_id: request.collection_id,
            partition_id: partition,
            segment_id: segment.segment_id,
        };
        if is_of_deletes {
            let log_id = ids.next().ok_or("the ids do not suffice for the files")?;
            let deltalogs = vec![store.write_binlog(BinlogKind::Deltas, location, 0, log_id, &rows)];
            let deltalogs = with_paths("delta_log", location, deltalogs);
            written.push(ImportSegmentInfo { segment_id: segment.segment_id, deltalogs, ..Default::default() });
            continue;
        }
        let next_id = || ids.next().unwrap_or_default();
        let (files, manifest_path) = if request.storage_version == V3 {
            let mut segment = V3Segment::new(store, task.storage.map_or("", |storage| &storage.root_path), location);
            let inserts = segment.append(&schema, &rows, TextSource::Client, next_id);
            (SegmentFiles { inserts, stats: Vec::new() }, segment.commit()?)
        } else {
            (store.write(location, &schema, &rows, next_id), String::new())
        };
        if ids.is_empty() {
            return Err("the ids do not suffice for the files".to_owned());
        }
        written.push(ImportSegmentInfo {
            segment_id: segment.segment_id,
            imported_rows: to_i64(rows.len()),
            binlogs: with_paths("insert_log", location, files.inserts),
            statslogs: with_paths("stats_log", location, files.stats),
            manifest_path,
            ..ImportSegmentInfo::default()
        });
    }
    Ok(written)
}

/// Replaces binlog ids with paths, which is what real nodes report.
fn with_paths(kind: &str, location: SegmentPath, mut groups: Vec<FieldBinlog>) -> Vec<FieldBinlog> {
    for group in &mut groups {
        for binlog in &mut group.binlogs {
            binlog.log_path =
                format!("files/{kind}/{location}/{}/{}", group.field_id, std::mem::take(&mut binlog.log_id));
        }
    }
    groups
}

/// Converts the result of a task into its state, failure reason and output.
fn split_result<T>(result: Result<Vec<T>, String>) -> (ImportTaskStateV2, String, Vec<T>) {
    match result {
        Ok(results) => (ImportTaskStateV2::Completed, String::new(), results),
        Err(reason) => (ImportTaskStateV2::Failed, reason, Vec::new()),
    }
}

fn job_state(state: ImportTaskStateV2) -> &'static str {
    if state == ImportTaskStateV2::Completed { FINISHED } else { FAILED }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::data::{IdRange, ImportRequestSegment};
    use roost_state_machine::pb::schema::FieldSchema;

    use super::*;

    fn request(paths: &[&str], ids: i64) -> ImportRequest {
        let file = |(id, path): (i64, &&str)| ImportFile { id, paths: vec![(*path).to_owned()] };
        let key = FieldSchema { field_id: 100, is_primary_key: true, ..FieldSchema::default() };
        let segment = |segment_id, vchannel: &str| ImportRequestSegment {
            segment_id,
            partition_id: 7,
            vchannel: vchannel.into(),
        };
        ImportRequest {
            cluster_id: "by-dev".into(),
            job_id: 1,
            task_id: 2,
            collection_id: 3,
            partition_i_ds: vec![7],
            vchannels: vec!["a".into(), "b".into()],
            schema: Some(CollectionSchema { fields: vec![key], ..CollectionSchema::default() }),
            files: (1..).zip(paths).map(file).collect(),
            ts: 99,
            id_range: Some(IdRange { begin: 1000, end: 1000 + ids }),
            request_segments: vec![segment(5, "a"), segment(6, "b")],
            storage_config: Some(StorageConfig {
                root_path: "files".into(),
                storage_type: "local".into(),
                ..StorageConfig::default()
            }),
            task_slot: 1,
            storage_version: 2,
            ..ImportRequest::default()
        }
    }

    #[test]
    fn the_keys_of_a_path_are_written_to_their_segments() {
        let store = SimStore::default();
        let outcome = import(&store, &request(&["/import/1-4.json", "/import/10-10.json"], 100).encode_to_vec());
        let response = QueryImportResponse::decode(outcome.unwrap().payload.as_slice()).unwrap();
        let keys = |info: &ImportSegmentInfo| -> Vec<i64> {
            let path = &info.binlogs[0].binlogs[0].log_path;
            store.open(path).unwrap().iter().map(|row| row.key).collect()
        };
        let found: Vec<_> = response.import_segments_info.iter().map(|info| (info.segment_id, keys(info))).collect();
        assert_eq!(found, [(5, vec![2, 4, 10]), (6, vec![1, 3])]);
    }

    #[test]
    fn wrong_requests_and_missing_files_fail() {
        let store = SimStore::default();
        let outcome = |request: ImportRequest| import(&store, &request.encode_to_vec());
        assert_eq!(
            outcome(request(&["/import/rows.json"], 100)).ok().unwrap().reason,
            with_advice("there is no file /import/rows.json")
        );
        assert_eq!(outcome(request(&["/1-500.json"], 400)).ok().unwrap().state, FAILED);
        assert!(outcome(ImportRequest { ts: 0, ..request(&["/1-5.json"], 100) }).is_err());
        assert!(outcome(ImportRequest { storage_config: None, ..request(&["/1-5.json"], 100) }).is_err());
    }
}
