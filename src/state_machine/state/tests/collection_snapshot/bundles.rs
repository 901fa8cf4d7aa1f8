//! Tests of what the leader copies: exports, restores of bundles, and restores of Storage V3 segments.

use prost::Message;

use super::*;
use crate::pb::common::SegmentState;
use crate::pb::schema::{CollectionSchema, DataType, FunctionSchema, FunctionType};
use crate::pb::store::RestoreStage;
use crate::state::catalog::param_key;
use crate::state::cluster::worker;
use crate::state::data::collection_snapshot::{ClaimCopy, FinishCopy};

const HOUR_MS: u64 = 3_600_000;
const FOREIGN_LOG: i64 = 1 << 59;

fn address() -> BundleAddress {
    BundleAddress { uri: "s3://b/k".into(), spec: "a secret".into() }
}

impl Fixture {
    /// Returns the job and its hidden snapshot.
    fn begin_bundle(&mut self) -> (i64, i64) {
        let partitions = self.world.view().partitions(self.books.id).unwrap();
        let definition =
            store::SnapshotDefinition { collection: Some(self.books.clone()), partitions, indexes: vec![] };
        let name = "s".into();
        let database = String::new();
        let new_name = "copy".into();
        let limits = DdlLimits::default();
        let restore = RestoreSnapshot { collection_id: 1, name, database, new_name, ts: TS + 200, limits };
        let command = RestoreBundle {
            address: address(),
            files_dir: "files".into(),
            definition: definition.encode_to_vec(),
            restore,
        };
        let command = Command::CollectionSnapshot(SnapshotCommand::RestoreBundle(Box::new(command)));
        assert!(!format!("{command} {command:?}").contains("secret"));
        let reply = self.run_at(START_MS, command);
        let Reply::CollectionCreated { collection_id: job, .. } = reply else { panic!("{reply:?}") };
        (job, self.job(job).snapshot_id)
    }

    fn ingest_command(&self, id: i64, segment: store::Segment, is_last: bool) -> SnapshotCommand {
        let mut files = flushed(1, &self.books, ROWS).1;
        files.binlogs[0].binlogs[0].log_id = FOREIGN_LOG;
        let segments =
            vec![store::SnapshotSegment { segment: Some(segment), files: Some(files), ..Default::default() }];
        let batch = store::SnapshotBatch { definition: None, segments }.encode_to_vec();
        SnapshotCommand::Ingest(IngestBatch { id, batch, is_last })
    }

    /// Lets two leaders claim the only task, and returns the restored segment.
    fn copy_as_leader(&mut self, job: i64) -> store::Segment {
        self.run_due_steps(START_MS);
        self.run(SnapshotCommand::Claim(ClaimCopy { job, task: 0 }));
        self.run(SnapshotCommand::Claim(ClaimCopy { job, task: 0 }));
        self.run(SnapshotCommand::Finish(FinishCopy { job, task: 0, attempt: 1 }));
        self.run_due_steps(START_MS);
        assert_eq!((self.job(job).stage(), self.job(job).segments), (RestoreStage::Completed, 1));
        self.segments_in(job, SegmentState::Flushed).remove(0)
    }
}

#[test]
fn the_copy_of_a_v3_segment_has_its_own_directory() {
    let mut fixture = Fixture::new();
    let manifest_path = r#"{"ver":4,"base_path":"root/insert_log/8/9/1"}"#.into();
    fixture.put(store::Segment { storage_version: 3, manifest_path, ..fixture.sorted(1) });
    let job = fixture.begin_restore();
    let store::Segment { id, partition_id, manifest_path, .. } = fixture.copy_as_leader(job);
    assert_eq!(manifest_path, format!(r#"{{"ver":4,"base_path":"root/insert_log/{job}/{partition_id}/{id}"}}"#));
}

#[test]
fn a_bundle_holds_nothing_and_its_logs_get_new_ids() {
    let mut fixture = Fixture::new();
    let (job, id) = fixture.begin_bundle();
    for is_last in [false, true] {
        fixture.run(fixture.ingest_command(id, fixture.sorted(1), is_last));
    }
    assert!(fixture.retained_segments().is_empty() && fixture.snapshots().ready().unwrap().is_empty());
    let copy = fixture.copy_as_leader(job);
    let view = fixture.world.view();
    assert!(copy.vchannel.ends_with("v1"));
    let log_id = view.segments().files(copy.id).unwrap().binlogs[0].binlogs[0].log_id;
    assert!((copy.id..view.next_id().unwrap()).contains(&log_id));
    assert_eq!(fixture.world.count(SNAPSHOTS.tag()), 0);
}

#[test]
fn a_bundle_rules_out_a_rollback_by_what_it_contains() {
    let used = |apply_version, change: fn(&mut CollectionSchema, &mut store::Segment)| {
        let mut fixture = Fixture::new();
        fixture.world.apply_version = apply_version;
        let mut schema = fixture.books.decoded_schema().unwrap();
        let mut segment = fixture.sorted(1);
        change(&mut schema, &mut segment);
        fixture.books.schema = schema.encode_to_vec();
        let highest = schema.fields.last().unwrap().field_id.to_string();
        fixture.books.properties = vec![store::Property { key: param_key::MAX_FIELD_ID.into(), value: highest }];
        let (_, id) = fixture.begin_bundle();
        fixture.run(fixture.ingest_command(id, segment, true));
        Vec::from_iter(worker::first_uses(&fixture.world.tables).unwrap().into_iter().map(|(name, _)| name))
    };
    let add_function = |schema: &mut CollectionSchema, _: &mut store::Segment| {
        schema.fields.push(field(102, "scores", DataType::SparseFloatVector));
        let r#type = FunctionType::Bm25.into();
        schema.functions.push(FunctionSchema { r#type, output_field_ids: vec![102], ..Default::default() });
    };
    assert_eq!(used(13, |_, _| {}), [""; 0]);
    assert_eq!(used(12, add_function), [""; 0]);
    assert_eq!(used(13, add_function), ["adding a function"]);
    assert_eq!(used(13, |schema, _| schema.fields.push(field(103, "year", DataType::Int64))), ["dropping a field"]);
    assert_eq!(used(13, |_, segment| segment.commit_ts = TS), ["an import in two phases"]);
}

#[test]
fn a_bundle_with_stray_segments_is_refused_and_times_out() {
    let mut fixture = Fixture::new();
    let (job, id) = fixture.begin_bundle();
    for segment in [
        store::Segment { vchannel: "other".into(), ..fixture.sorted(1) },
        store::Segment { partition_id: -1, ..fixture.sorted(1) },
        store::Segment { id: 0, ..fixture.sorted(1) },
    ] {
        assert_eq!(fixture.error_code(fixture.ingest_command(id, segment, true)), 1100);
    }
    fixture.run_due_steps(START_MS + 25 * HOUR_MS);
    assert_eq!((fixture.job(job).stage(), fixture.world.count(SNAPSHOTS.tag())), (RestoreStage::Failed, 0));
}

#[test]
fn an_export_keeps_its_snapshot_and_its_credentials_until_it_ends() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..2);
    fixture.take_snapshot("s");
    let export = ExportSnapshot { collection_id: fixture.books.id, name: "s".into(), address: address() };
    let SnapshotReply::Created { id } = fixture.run(SnapshotCommand::Export(export)) else { panic!() };
    assert_eq!(fixture.error_code(fixture.drop_command("s")), 2601);
    fixture.drop_collection("books");
    fixture.run_due_steps(START_MS);
    assert_eq!(fixture.retained_segments(), [1]);
    fixture.run_due_steps(START_MS + 13 * HOUR_MS);
    let job = fixture.snapshots().export(id).unwrap().unwrap();
    assert_eq!((job.reason.as_str(), job.spec.as_str()), ("timeout", ""));
    fixture.run_due_steps(START_MS + 17 * HOUR_MS);
    assert_eq!(fixture.snapshot_row_count(), 0);
}
