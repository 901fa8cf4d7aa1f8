//! What simulated data nodes do with files that users import. A path like `/import/1-500.json` stands for a file with
//! one row for each of these keys. All other paths name files that do not exist. Rows below `/backup/` are old.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use prost::Message;

use super::data_node::Outcome;
use super::reads::{Refusal, code};
use super::refusals::with_advice;
use super::store::{Row, Store};
use roost_core::error::ok_status;
use roost_core::objects::files::Place;
use roost_core::pb::data::{
    FieldBinlog, ImportFileStats, ImportRequest, ImportSegmentInfo, ImportTaskStateV2, PartitionImportStats,
    PreImportRequest, QueryImportResponse, QueryPreImportResponse,
};
use roost_core::pb::index::StorageConfig;
use roost_core::pb::internal::ImportFile;
use roost_core::pb::schema::CollectionSchema;

const FINISHED: &str = "JobStateFinished";
const FAILED: &str = "JobStateFailed";
const ROW_BYTES: i64 = 48;
/// The rows of a backup keep their times. These are an hour old.
const BACKUP_AGE: u64 = 3_600_000 << 18;

/// Keys by vchannel and partition.
type Shares = BTreeMap<(String, i64), Vec<i64>>;

/// The common part of both requests.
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
    /// Returns what is missing, without which a real node fails.
    fn check(&self) -> Result<(), Refusal> {
        let has_key = |schema: &CollectionSchema| schema.fields.iter().any(|field| field.is_primary_key);
        let has_root = |storage: &StorageConfig| !storage.storage_type.is_empty();
        let faults = [
            (self.ids.contains(&0), "an id of the job, the task or the collection"),
            (self.partitions.is_empty(), "partitions"),
            (self.vchannels.is_empty(), "vchannels"),
            (!self.schema.is_some_and(has_key), "a schema with a primary key"),
            (self.files.is_empty() || self.files.iter().any(|file| file.id == 0 || file.paths.is_empty()), "files"),
            (!self.storage.is_some_and(has_root), "the object store"),
            (self.slot <= 0, "slots"),
        ];
        match faults.into_iter().find(|(is_missing, _)| *is_missing) {
            Some((_, what)) => Err(Refusal(code::OTHER, format!("the import lacks {what}"))),
            None => Ok(()),
        }
    }

    /// Distributes the rows of a file. Keys belong to vchannels as in the simulated proxy.
    fn shares(&self, file: &ImportFile) -> Result<Shares, String> {
        let mut shares = Shares::new();
        for path in &file.paths {
            for key in keys(path).ok_or_else(|| with_advice(&format!("there is no file {path}")))? {
                let shards = i64::try_from(self.vchannels.len()).unwrap_or(1);
                let vchannel = usize::try_from(key.rem_euclid(shards)).ok().and_then(|at| self.vchannels.get(at));
                let rest = usize::try_from(key.div_euclid(shards)).unwrap_or_default();
                let partition = self.partitions.get(rest % self.partitions.len().max(1));
                let (Some(vchannel), Some(partition)) = (vchannel, partition) else { continue };
                shares.entry((vchannel.clone(), *partition)).or_default().push(key);
            }
        }
        Ok(shares)
    }
}

/// Returns the keys that a path stands for.
fn keys(path: &str) -> Option<RangeInclusive<i64>> {
    let (first, last) = path.rsplit('/').next()?.strip_suffix(".json")?.split_once('-')?;
    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn number(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn unreadable(error: prost::DecodeError) -> Refusal {
    Refusal(code::OTHER, error.to_string())
}

/// Counts the rows of files, by vchannel and partition. `payload` is a `PreImportRequest`.
pub fn scan(_store: &Store, payload: &[u8]) -> Result<Outcome, Refusal> {
    let request = PreImportRequest::decode(payload).map_err(unreadable)?;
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
    let counted = task.files.iter().map(|file| Ok(statistics(file, &task.shares(file)?))).collect();
    let (state, reason, file_stats) = ended(counted);
    let payload = QueryPreImportResponse {
        status: Some(ok_status()),
        task_id: request.task_id,
        state: state.into(),
        reason: reason.clone(),
        file_stats,
        ..QueryPreImportResponse::default()
    };
    Ok(Outcome { state: job_state(state), reason, payload: payload.encode_to_vec() })
}

fn statistics(file: &ImportFile, shares: &Shares) -> ImportFileStats {
    let mut hashed_stats: BTreeMap<String, PartitionImportStats> = BTreeMap::new();
    for ((vchannel, partition), keys) in shares {
        let of_vchannel = hashed_stats.entry(vchannel.clone()).or_default();
        of_vchannel.partition_rows.insert(*partition, number(keys.len()));
        of_vchannel.partition_data_size.insert(*partition, number(keys.len()) * ROW_BYTES);
    }
    let rows = number(shares.values().map(Vec::len).sum());
    ImportFileStats {
        import_file: Some(file.clone()),
        file_size: rows * 4 * ROW_BYTES,
        total_rows: rows,
        total_memory_size: rows * ROW_BYTES,
        hashed_stats,
    }
}

/// Writes the rows of files into segments. `payload` is an `ImportRequest`.
pub fn import(store: &Store, payload: &[u8]) -> Result<Outcome, Refusal> {
    let request = ImportRequest::decode(payload).map_err(unreadable)?;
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
    if request.cluster_id.is_empty() || request.ts == 0 || request.storage_version != 2 {
        let detail = "the import lacks the cluster, the time of the rows or the format of segments".to_owned();
        return Err(Refusal(code::OTHER, detail));
    }
    let (state, reason, import_segments_info) = ended(write(store, &request, &task));
    let payload = QueryImportResponse {
        status: Some(ok_status()),
        task_id: request.task_id,
        state: state.into(),
        reason: reason.clone(),
        import_segments_info,
        ..QueryImportResponse::default()
    };
    Ok(Outcome { state: job_state(state), reason, payload: payload.encode_to_vec() })
}

fn write(store: &Store, request: &ImportRequest, task: &Task<'_>) -> Result<Vec<ImportSegmentInfo>, String> {
    let mut shares = Shares::new();
    for file in task.files {
        for (place, keys) in task.shares(file)? {
            shares.entry(place).or_default().extend(keys);
        }
    }
    let schema = request.schema.clone().unwrap_or_default();
    let range = request.id_range.as_ref().ok_or("there are no ids")?;
    let mut ids = range.begin..range.end;
    // Every row gets an id, whether or not it is also the key.
    let rows: usize = shares.values().map(Vec::len).sum();
    ids.nth(rows).ok_or_else(|| format!("{} ids do not suffice for {rows} rows", range.end - range.begin))?;
    let is_backup = task.files.iter().flat_map(|file| &file.paths).any(|path| path.starts_with("/backup/"));
    let time_tick = if is_backup { request.ts.saturating_sub(BACKUP_AGE) } else { request.ts };
    let mut written = Vec::new();
    for ((vchannel, partition), keys) in shares {
        let fits = |segment: &&roost_core::pb::data::ImportRequestSegment| {
            segment.vchannel == vchannel && segment.partition_id == partition
        };
        let segment = request.request_segments.iter().find(fits);
        let segment = segment.ok_or_else(|| format!("no segment for partition {partition} in {vchannel}"))?;
        let row = |&key: &i64| Row { time_tick, key, id: 0 };
        let rows: Vec<Row> = keys.iter().map(row).collect();
        let place =
            Place { collection_id: request.collection_id, partition_id: partition, segment_id: segment.segment_id };
        let files = store.write(place, &schema, &rows, || ids.next().unwrap_or_default());
        if ids.is_empty() {
            return Err("the ids do not suffice for the files".to_owned());
        }
        written.push(ImportSegmentInfo {
            segment_id: segment.segment_id,
            imported_rows: number(rows.len()),
            binlogs: named("insert_log", place, files.inserts),
            statslogs: named("stats_log", place, files.stats),
            ..ImportSegmentInfo::default()
        });
    }
    Ok(written)
}

/// Replaces the numbers of files by their names, as real nodes report them.
fn named(kind: &str, place: Place, mut groups: Vec<FieldBinlog>) -> Vec<FieldBinlog> {
    for group in &mut groups {
        for log in &mut group.binlogs {
            log.log_path = format!("files/{kind}/{place}/{}/{}", group.field_id, std::mem::take(&mut log.log_id));
        }
    }
    groups
}

/// Returns the state, the reason and the results of a task that was executed at once.
fn ended<T>(result: Result<Vec<T>, String>) -> (ImportTaskStateV2, String, Vec<T>) {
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
    use super::*;
    use roost_core::pb::data::{IdRange, ImportRequestSegment};
    use roost_core::pb::schema::FieldSchema;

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
        let store = Store::default();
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
        let store = Store::default();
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
