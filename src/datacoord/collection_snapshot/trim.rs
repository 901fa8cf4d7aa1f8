//! The request by which a data node trims a segment to a moment: an import of binlogs with an end time, which keeps the
//! keys and timestamps of rows and deletes.

use std::io;

use prost::Message;
use roost_config::ObjectStoreConfig;
use roost_platform::objects::files::{BinlogKind, SegmentPath, join_root};
use roost_state_machine::pb::common::{KeyValuePair, SegmentLevel};
use roost_state_machine::pb::data::{Binlog, FieldBinlog, IdRange, ImportRequest, ImportRequestSegment};
use roost_state_machine::pb::internal::ImportFile;
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::system_field::FIRST_USER_ID;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::import::WrittenSegment;
use roost_state_machine::state::data::segment::{V2, V3};
use roost_state_machine::state::{View, to_pairs};

use super::request::SLOTS;
use crate::data_nodes::node::TaskRequest;
use crate::import::written_segment;

pub(super) struct TrimSpec {
    /// The leader's copy.
    whole: store::Segment,
    /// 0 until the task is assigned.
    output_id: i64,
    /// How many rows or deletes the output has at least.
    entries_min: i64,
    /// That of the moment, whatever has become of the new collection's.
    schema: CollectionSchema,
}

impl TrimSpec {
    /// Returns `None` if the task has nothing to trim.
    pub fn read(view: &View<'_>, job: &store::RestoreJob, task: &store::RestoreTask) -> io::Result<Option<Self>> {
        let Some(copy) = task.copies.first().filter(|_| task.awaits_trim()) else { return Ok(None) };
        let source = SnapshotView::new(view.as_ref()).definition(job.snapshot_id)?.collection.unwrap_or_default();
        let mut schema = CollectionSchema {
            properties: to_pairs(&source.properties),
            db_name: job.database.clone(),
            version: source.schema_version,
            ..source.decoded_schema()?
        };
        // The node adds the system fields.
        schema.fields.retain(|field| field.field_id >= FIRST_USER_ID);
        let whole = view.segments().get(copy.target)?.unwrap_or_default();
        let output_id = task.copies.get(1).map_or(0, |output| output.target);
        let files = view.segments().files(whole.id)?;
        // A manifest may have deletes, and the binlogs in its record are only summaries.
        let entries_min = if whole.has_manifest() { 0 } else { entries_until(&files, task.end_ts) };
        Ok(Some(TrimSpec { whole, output_id, entries_min, schema }))
    }

    /// With only one vchannel and partition to choose from, the node leaves each row where it was.
    pub fn to_request(
        &self,
        job_id: i64,
        task: &store::RestoreTask,
        cluster: &str,
        storage: &ObjectStoreConfig,
    ) -> TaskRequest {
        let store::Segment { partition_id, ref vchannel, .. } = self.whole;
        let (path, mut options) = self.source(&storage.listed_root());
        options.push(("end_ts", task.end_ts.to_string()));
        let is_v3 = self.whole.has_manifest();
        let request = ImportRequest {
            cluster_id: cluster.to_owned(),
            job_id,
            task_id: task.attempt_id,
            collection_id: job_id,
            partition_i_ds: vec![partition_id],
            vchannels: vec![vchannel.clone()],
            schema: Some(self.schema.clone()),
            files: vec![ImportFile { id: task.attempt_id, paths: vec![path] }],
            options: options.into_iter().map(|(key, value)| KeyValuePair { key: key.to_owned(), value }).collect(),
            ts: task.end_ts,
            id_range: Some(IdRange { begin: task.first_id, end: task.first_id.saturating_add(task.ids) }),
            request_segments: vec![ImportRequestSegment {
                segment_id: self.output_id,
                partition_id,
                vchannel: vchannel.clone(),
            }],
            storage_config: Some(storage.to_proto()),
            task_slot: SLOTS,
            storage_version: if is_v3 { V3 } else { V2 },
            use_loon_ffi: is_v3,
            ..ImportRequest::default()
        };
        let properties = vec![("task_slot", SLOTS.to_string()), ("collection_id", job_id.to_string())];
        TaskRequest { payload: request.encode_to_vec(), properties }
    }

    /// Returns the path that the node reads, and the options that say what it is.
    fn source(&self, root: &str) -> (String, Vec<(&'static str, String)>) {
        let dir = |kind: BinlogKind| join_root(root, &format!("{}/{}/", kind.prefix(), SegmentPath::of(&self.whole)));
        let enable = |key| (key, true.to_string());
        if self.whole.level() == SegmentLevel::L0 {
            (dir(BinlogKind::Deltas), vec![enable("l0_import")])
        } else if self.whole.has_manifest() {
            (self.whole.manifest_path.clone(), vec![enable("backup"), ("source_type", "snapshot".to_owned())])
        } else {
            let version = self.whole.storage_version.to_string();
            (dir(BinlogKind::Insert), vec![enable("backup"), ("storage_version", version)])
        }
    }

    /// A node reports success also if its listing has missed files.
    pub fn parse_output(&self, payload: &[u8]) -> Result<WrittenSegment, String> {
        let output = written_segment(payload, self.output_id)?;
        let files = store::SegmentFiles::decode(output.files.as_slice()).map_err(|error| error.to_string())?;
        let entries = entries_until(&files, u64::MAX).max(output.rows);
        if entries < self.entries_min {
            return Err(format!("it has kept {entries} rows or deletes of at least {}", self.entries_min));
        }
        Ok(output)
    }

    /// Adds what an operator needs to know about a failure.
    pub fn explain(&self, reason: &str) -> String {
        let hint =
            if self.whole.has_manifest() { " (Storage V3 needs data nodes of Milvus 3.0.4 or later)" } else { "" };
        format!("a data node could not trim a segment to the moment{hint}: {reason}")
    }
}

/// Returns how many rows, or else deletes, the logs are known to have up to a timestamp.
fn entries_until(files: &store::SegmentFiles, end_ts: u64) -> i64 {
    let in_log = |log: &Binlog| match (log.timestamp_from, log.timestamp_to) {
        _ if end_ts == u64::MAX => log.entries_num,
        (0, _) => 0,
        (_, last_ts) if last_ts <= end_ts => log.entries_num,
        (first_ts, _) => log.entries_num.min((first_ts <= end_ts).into()),
    };
    let in_group = |group: &FieldBinlog| group.binlogs.iter().map(in_log).fold(0, i64::saturating_add);
    let groups = if files.binlogs.is_empty() { &files.deltalogs } else { &files.binlogs };
    groups.iter().map(in_group).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::data::QueryImportResponse;

    use super::*;

    #[test]
    fn a_log_across_the_moment_has_at_least_one_of_its_entries() {
        let log = |(timestamp_from, timestamp_to)| Binlog {
            entries_num: 5,
            timestamp_from,
            timestamp_to,
            ..Binlog::default()
        };
        let deltalogs = vec![FieldBinlog { binlogs: [(10, 20), (30, 40)].map(log).into(), ..FieldBinlog::default() }];
        let files = store::SegmentFiles { deltalogs, ..Default::default() };
        assert_eq!([9, 10, 20, 35, 40].map(|end_ts| entries_until(&files, end_ts)), [0, 1, 5, 6, 10]);
    }

    #[test]
    fn an_empty_output_is_a_failure_if_the_moment_has_entries() {
        let spec =
            |entries_min| TrimSpec { whole: Default::default(), output_id: 7, entries_min, schema: Default::default() };
        let payload = QueryImportResponse::default().encode_to_vec();
        assert!(spec(0).parse_output(&payload).is_ok());
        assert_eq!(spec(1).parse_output(&payload), Err("it has kept 0 rows or deletes of at least 1".to_owned()));
    }
}
