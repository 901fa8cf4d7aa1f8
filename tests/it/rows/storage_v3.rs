//! Tests segments of Storage V3, whose deletes, statistics and TEXT files nodes find only through a manifest.

use std::collections::BTreeSet;
use std::path::PathBuf;

use prost::Message;
use roost::pb::data::SegmentLevel;
use roost::pb::milvus::AddCollectionFieldRequest;
use roost::pb::schema::{DataType, FieldSchema};
use roost::pb::sim::{Knobs, Power};

use super::TIMEOUT;
use super::files::files_in;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::loaded::{loaded_segments, recreate_with_scalars};
use super::upgrade::{NEW, STREAMING};
use crate::support::config::Settings;
use crate::support::eventually;

pub(super) const V2: i64 = 2;
pub(super) const V3: i64 = 3;
/// Enough for an index in each of two shards.
const ROWS: i64 = 3000;

/// Only the compactions that a test requests run.
pub(super) async fn start(version: i64) -> TestEnv {
    let env = TestEnv::start_with_flags(Settings::new(), 10, None, &[format!("--milvus-version={NEW}")]).await;
    env.wait_all_registered().await;
    env.ctl("config set compaction.automatic=false compaction.storage_upgrade=false").await;
    set_storage(&env, version).await;
    env
}

async fn set_storage(env: &TestEnv, version: i64) {
    env.ctl(&format!("config set tasks.storage_v3={}", version == V3)).await;
    env.set_role_knobs("streamingnode", Knobs { storage_v3: version == V3, ..Knobs::default() }).await;
}

/// Returns the ids of the sorted and indexed segments.
pub(super) async fn fill(env: &mut TestEnv, version: i64) -> BTreeSet<i64> {
    env.create_index().await;
    env.insert(0..ROWS, 0).await;
    env.flush().await;
    let sorted = env.wait_for_segments("sorted", |row| row.is_sorted && row.storage_version == version).await;
    env.wait_indexed(ROWS).await;
    sorted.iter().map(|segment| segment.id).collect()
}

pub(super) async fn rewrite(env: &mut TestEnv, version: i64) {
    let old = Vec::from_iter(env.records().await.segments.iter().map(|segment| segment.id));
    env.ctl(&format!("compaction run {NAME}")).await;
    env.wait_for_segments("rewritten", |row| !old.contains(&row.id) && row.storage_version == version).await;
}

/// Afterwards only the files of the live segments have the deletes.
pub(super) async fn delete_and_compact(env: &mut TestEnv, keys: impl IntoIterator<Item = i64>) {
    env.delete(keys).await;
    env.flush().await;
    eventually("level 0 is empty", TIMEOUT, async || {
        env.cluster.ctl(&["-y", "compaction", "run", NAME, "--deletes"]).await;
        env.records().await.segments.iter().all(|segment| segment.level() != SegmentLevel::L0).then_some(())
    })
    .await;
}

fn files_with_extension(env: &TestEnv, extension: &str) -> BTreeSet<PathBuf> {
    files_in(env.store.path()).into_iter().filter(|file| file.extension().is_some_and(|end| end == extension)).collect()
}

/// Deletes rows after a compaction whose results get no index. Returns whether a new load takes their parents.
async fn load_after_compaction(from: i64, to: i64) -> bool {
    let mut env = start(from).await;
    let parents = fill(&mut env, from).await;
    env.load().await;
    // Without query nodes, the parents stay in the current target.
    env.set_role_power("querynode", Power::Crashed).await;
    env.set_role_knobs("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    set_storage(&env, to).await;
    rewrite(&mut env, to).await;
    delete_and_compact(&mut env, 0..100).await;
    // The delegators lose their buffered deletes.
    for number in STREAMING {
        env.sim.set_version(number, NEW).await.unwrap();
    }
    env.set_role_power("querynode", Power::Running).await;
    env.check_rows("recovered").await;

    env.release().await;
    eventually("nothing is loaded", TIMEOUT, async || loaded_segments(&env).await.filter(Vec::is_empty)).await;
    env.load().await;
    env.check_rows("loaded again").await;
    let has_parents = loaded_segments(&env).await.unwrap().iter().any(|copy| parents.contains(&copy.id));
    assert!(![from, to].contains(&V3) || !env.can_roll_back().await);
    env.finish().await;
    has_parents
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_v2_parent_gets_the_deletes_of_its_v2_child() {
    assert!(load_after_compaction(V2, V2).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_v2_parent_gets_the_deletes_of_its_v3_child() {
    assert!(load_after_compaction(V2, V3).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_v3_parent_gets_the_deletes_of_its_v3_child() {
    assert!(load_after_compaction(V3, V3).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_v3_parent_does_not_stand_in_for_its_v2_child() {
    assert!(!load_after_compaction(V3, V2).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_keep_the_deletes_that_arrive_during_their_task() {
    let mut env = start(V3).await;
    recreate_with_scalars(&mut env).await;
    env.set_role_knobs("datanode", Knobs { mute: true, ..Knobs::default() }).await;
    fill(&mut env, V3).await;
    eventually("a node has built statistics", TIMEOUT, async || files_with_extension(&env, "json").pop_first()).await;
    delete_and_compact(&mut env, 0..100).await;
    env.set_role_knobs("datanode", Knobs::default()).await;
    env.wait_for_segments("with statistics", |segment| !segment.json_key_stats.is_empty()).await;
    env.load().await;
    env.check_rows("loaded").await;
    assert!(env.check_files("loaded").await.is_superset(&files_with_extension(&env, "json")));
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_owner_continues_the_manifest_of_a_growing_segment() {
    let mut env = start(V3).await;
    env.create_index().await;
    env.load().await;
    env.insert(0..1000, 0).await;
    env.wait_for_segments("saved", |segment| !segment.binlogs.is_empty()).await;
    set_storage(&env, V2).await;
    env.replace_nodes(&STREAMING, NEW).await;
    env.insert(1000..2000, 0).await;
    env.check_rows("taken over").await;
    env.flush().await;
    env.wait_for_segments("sorted", |segment| segment.is_sorted && segment.storage_version == V2).await;
    env.release().await;
    env.load().await;
    env.check_rows("sorted into V2").await;
    env.finish().await;
}

/// The tolerances are off only while no task runs, because files that are not reported yet would be deleted.
pub(super) async fn collect_all(env: &mut TestEnv) {
    let dropped = "object_storage.gc_drop_tolerance_ms";
    let missing = "object_storage.gc_missing_tolerance_ms";
    env.wait_indexed(i64::try_from(env.keys.len()).unwrap()).await;
    env.ctl(&format!("config set {dropped}=0 {missing}=0")).await;
    eventually("all garbage is gone", TIMEOUT, async || {
        env.ctl("--timeout 60s gc run --wait").await;
        env.garbage().await.is_empty().then_some(())
    })
    .await;
    env.ctl(&format!("config unset {dropped} {missing}")).await;
    env.check_files("collected").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_files_outlive_their_segments_until_a_compaction_rewrites_them() {
    let mut env = start(V3).await;
    let data_type = DataType::Text.into();
    let schema = FieldSchema { name: "story".into(), data_type, nullable: true, ..Default::default() }.encode_to_vec();
    let request = AddCollectionFieldRequest { collection_name: NAME.into(), schema, ..Default::default() };
    call!(env, milvus.add_collection_field(request));
    set_storage(&env, V2).await;
    fill(&mut env, V3).await;
    let first = files_with_extension(&env, "vx");

    delete_and_compact(&mut env, 0..100).await;
    rewrite(&mut env, V3).await;
    collect_all(&mut env).await;
    assert_eq!(files_with_extension(&env, "vx"), first);

    delete_and_compact(&mut env, 100..ROWS / 2).await;
    rewrite(&mut env, V3).await;
    collect_all(&mut env).await;
    let second = files_with_extension(&env, "vx");
    assert!(!second.is_empty() && second.is_disjoint(&first), "{second:?}");
    env.load().await;
    env.check_rows("rewritten").await;
    env.finish().await;
}
