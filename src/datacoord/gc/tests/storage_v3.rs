//! Garbage collection of Storage V3 segments and their LOB files.

use roost_platform::objects::files::SegmentPath;
use roost_platform::objects::manifest::ManifestFile;
use roost_platform::objects::manifest::testing::manifest_bytes;
use roost_state_machine::state::data::garbage::{AdoptFiles, HOLD_RESTORED, hold_after_restore};
use roost_state_machine::state::data::segment::ManifestPath;
use roost_state_machine::state::engine::tables::V3_SEGMENTS;
use serde_json::json;

use super::guards::next_millisecond;
use super::*;

const FIRST: i64 = 1 << 52;
const SECOND: i64 = FIRST + 1;

impl Fixture {
    async fn with_storage_v3() -> Self {
        let env = Fixture::new().await;
        env.raft.raise_apply_version(12);
        env
    }

    fn lob(&self, name: &str) -> String {
        format!("insert_log/{}/7/lobs/102/_data/{name}", self.collection.id)
    }

    /// Writes a segment with these LOB files, and returns the name of its manifest.
    async fn add_v3(&self, id: i64, state: SegmentState, lobs: &[&str]) -> String {
        let (row, files) = flushed(id, &self.collection, 10);
        let base_path = format!("files/{}", SegmentPath::of(&row).insert_dir());
        let row = rows::Segment {
            state: state.into(),
            sorted: true,
            invisible: false,
            dml_position: Some(MsgPosition { timestamp: 5, ..MsgPosition::default() }),
            storage_version: 3,
            manifest_path: ManifestPath { version: 1, base_path }.to_json(),
            ..row
        };
        self.raft.write(|txn| write(txn, &row, &files));
        self.write(|txn| V3_SEGMENTS.put(txn, &id, &rows::Present {}));
        let listed: Vec<_> = lobs.iter().map(|name| json!({"path": format!("102/_data/{name}")})).collect();
        let manifest = ManifestFile::of(&row).unwrap().name();
        let bytes = manifest_bytes(json!({"lob_files": listed}));
        self.files.put(&Path::from(format!("files/{manifest}")), bytes.into()).await.unwrap();
        for name in lobs {
            self.put(&self.lob(name)).await;
        }
        manifest
    }

    async fn lobs_after_a_run(&self) -> Vec<String> {
        let files = self.files_after_a_run().await;
        files.iter().filter_map(|name| name.strip_prefix(&self.lob(""))).map(str::to_owned).collect()
    }
}

#[tokio::test]
async fn a_shared_lob_file_goes_with_its_last_segment() {
    let env = Fixture::with_storage_v3().await;
    env.add_v3(FIRST, SegmentState::Flushed, &["own", "shared"]).await;
    env.add_v3(SECOND, SegmentState::Flushed, &["shared"]).await;
    env.put(&env.lob("orphan")).await;
    assert_eq!(env.lobs_after_a_run().await, ["own", "shared"]);
    env.drop_segment(FIRST);
    assert_eq!(env.lobs_after_a_run().await, ["shared"]);
    env.drop_segment(SECOND);
    assert_eq!(env.files_after_a_run().await, BTreeSet::new());
}

#[tokio::test]
async fn a_backup_keeps_the_lob_files_of_its_segments() {
    let env = Fixture::with_storage_v3().await;
    env.add_v3(FIRST, SegmentState::Flushed, &["own"]).await;
    env.begin_backup().await;
    env.drop_segment(FIRST);
    assert_eq!(env.lobs_after_a_run().await, ["own"]);
    assert_eq!(env.view(|view| view.segments().get(FIRST).unwrap()), None);
}

#[tokio::test]
async fn a_file_that_a_growing_segment_has_not_reported_stays() {
    let env = Fixture::with_storage_v3().await;
    env.add_v3(FIRST, SegmentState::Growing, &[]).await;
    env.put(&env.lob("unreported")).await;
    assert_eq!(env.lobs_after_a_run().await, ["unreported"]);
}

#[tokio::test]
async fn a_damaged_manifest_is_reported_and_keeps_the_lob_files_of_its_partition() {
    let env = Fixture::with_storage_v3().await;
    let damaged = || Vec::from_iter(env.view(|view| view.garbage().status().unwrap().damaged_manifests).into_keys());
    let manifest = env.add_v3(FIRST, SegmentState::Flushed, &["own"]).await;
    env.put(&manifest).await;
    env.put(&env.lob("orphan")).await;
    let elsewhere = env.lob("a").replace("/7/", "/8/");
    env.put(&elsewhere).await;
    assert_eq!(env.lobs_after_a_run().await, ["orphan", "own"]);
    assert!(!env.all_files().await.contains(&elsewhere));
    assert_eq!(damaged(), [FIRST]);

    env.add_v3(FIRST, SegmentState::Flushed, &["own"]).await;
    assert_eq!(env.lobs_after_a_run().await, ["own"]);
    assert!(damaged().is_empty());
}

#[tokio::test]
async fn a_missing_file_of_a_manifest_holds_all_deletions() {
    let env = Fixture::with_storage_v3().await;
    env.add_v3(FIRST, SegmentState::Flushed, &["own"]).await;
    env.remove(&env.lob("own")).await;
    env.put(&env.lob("orphan")).await;
    assert_eq!(env.lobs_after_a_run().await, ["orphan"]);
    assert_eq!(env.view(|view| view.garbage().findings().unwrap().missing_files), 1);
}

#[tokio::test]
async fn a_lost_manifest_frees_no_lob_file_that_a_backup_needs() {
    let env = Fixture::with_storage_v3().await;
    let manifest = env.add_v3(FIRST, SegmentState::Flushed, &["own"]).await;
    env.begin_backup().await;
    env.drop_segment(FIRST);
    env.remove(&manifest).await;
    assert_eq!(env.lobs_after_a_run().await, ["own"]);
}

#[tokio::test]
async fn a_restored_cluster_keeps_what_its_original_added_to_their_directories() {
    let env = Fixture::with_storage_v3().await;
    env.add_v3(FIRST, SegmentState::Flushed, &[]).await;
    let collection = env.collection.id;
    let dirs = [format!("7/{FIRST}"), format!("{SECOND}/lobs/102")];
    let write_as = async |name: &str| {
        let names = dirs.iter().map(|dir| format!("insert_log/{collection}/{dir}/_data/{name}"));
        let names = BTreeSet::from_iter(names);
        for name in &names {
            env.put(name).await;
        }
        next_millisecond().await;
        names
    };
    let of_original = write_as("original").await;
    env.write(|txn| hold_after_restore(txn, HOLD_RESTORED).unwrap());
    env.dry_run().await;
    env.release().await.unwrap();

    write_as("restored").await;
    env.drop_segment(FIRST);
    assert_eq!(env.files_after_a_run().await, of_original);

    env.dry_run().await;
    env.run(AdoptFiles).await;
    assert_eq!(env.files_after_a_run().await, BTreeSet::new());
}
