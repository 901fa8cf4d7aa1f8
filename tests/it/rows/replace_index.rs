//! Tests that an index is replaced while every search succeeds, on nodes of Milvus 2.6 and 3.0.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use roost::pb::common::{IndexState, KeyValuePair};
use roost::pb::milvus::{CreateIndexRequest, DescribeIndexRequest};
use roost::pb::sim::{Knobs, Power};
use serde_json::Value;

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::loaded::{create_index, drop_index, loaded_segments, recreate_with_scalars, wait_for_indexes};
use super::operator::{SESSION_S, items};
use super::upgrade::{NEW, OLD, QUERY};
use crate::support::client::new_index;
use crate::support::eventually;

/// Enough for an index in each of two shards.
const ROWS: i64 = 2400;
const TO_HNSW: &str = "--type HNSW --param M=8 --param efConstruction=64";

impl TestEnv {
    /// Returns a loaded collection with six segments that have an IVF_FLAT index.
    async fn with_old_index(version: &str) -> Self {
        let settings = vec![
            ("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0".to_owned()),
            ("ROOST_COMPACTION_AUTOMATIC", "false".to_owned()),
            ("ROOST_QUERY_EXHAUSTED_PAUSE_MS", "500".to_owned()),
        ];
        let mut env =
            TestEnv::start_with_flags(settings, SESSION_S, None, &[format!("--milvus-version={version}")]).await;
        env.create_index().await;
        for batch in 0..3 {
            env.insert(batch * ROWS..(batch + 1) * ROWS, 0).await;
            env.flush().await;
        }
        env.wait_indexed(3 * ROWS).await;
        env.load().await;
        wait_for_indexes(&env, &["IVF_FLAT"]).await;
        env.check_rows("loaded").await;
        env
    }

    async fn replace_index(&self, options: &str) -> Value {
        self.ctl(&format!("index replace {NAME} vector {options}")).await
    }

    async fn refused_replacement(&self, options: &str) -> String {
        let line = format!("index replace {NAME} vector {options}");
        let output = self.cluster.ctl(&line.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(output.code, 1, "{output:?}");
        output.stderr
    }

    /// Searches until the list of indexes meets the condition. No search may fail, or miss a row.
    async fn search_until(&mut self, what: &str, condition: impl Fn(&[Value]) -> bool) -> Value {
        let started = Instant::now();
        loop {
            for _ in 0..5 {
                let mut found = self.sim.keys(self.collection_id).await.expect(what);
                found.sort_unstable();
                assert!(found.iter().eq(&self.keys), "{what}: {} rows of {}", found.len(), self.keys.len());
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            let list = self.ctl(&format!("index list --collection {NAME}")).await["indexes"].clone();
            if condition(items(&list)) {
                return list;
            }
            assert!(started.elapsed() < TIMEOUT, "{what}: {list}");
        }
    }

    async fn search_until_only(&mut self, index_type: &str) {
        let is_done = |list: &[Value]| list.len() == 1 && list[0]["type"] == index_type && list[0]["name"] == "vector";
        self.search_until(&format!("only {index_type} is left"), is_done).await;
    }

    async fn fill_query_nodes(&self, numbers: &[u32], taken_memory_percent: u32) {
        for number in numbers {
            self.sim.set_knobs(*number, Knobs { taken_memory_percent, ..Knobs::default() }).await.unwrap();
        }
    }

    async fn restart_leader(&mut self) {
        let leader = self.cluster.leader().await;
        self.cluster.node(leader).kill();
        self.cluster.leader().await;
        self.cluster.node(leader).start();
        self.cluster.ready().await;
        self.check_rows("the leader has changed").await;
    }

    async fn loaded_index_files(&self) -> BTreeSet<String> {
        let copies = loaded_segments(self).await.unwrap().into_iter();
        copies.flat_map(|copy| copy.index_info.into_values()).flat_map(|index| index.index_file_paths).collect()
    }

    /// Collects garbage, and returns how many of these files are left.
    async fn count_after_gc(&self, files: &BTreeSet<String>) -> usize {
        assert!(!files.is_empty());
        self.ctl("gc run --wait").await;
        files.iter().filter(|file| Path::new(file).exists()).count()
    }

    async fn wait_until_collected(&self, files: &BTreeSet<String>) {
        eventually("the files are deleted", TIMEOUT, async || (self.count_after_gc(files).await == 0).then_some(()))
            .await;
    }
}

fn is_waiting_for_memory(list: &[Value]) -> bool {
    let reason = |index: &Value| {
        index["reason"].as_str().is_some_and(|reason| reason.contains("Memory") || reason.contains("takes segments"))
    };
    list.len() == 2 && list[1]["state"] == "switching" && reason(&list[1])
}

async fn an_index_is_replaced_whenever_the_leader_changes(version: &str) {
    let mut env = TestEnv::with_old_index(version).await;
    let old_files = env.loaded_index_files().await;
    env.set_role_knobs("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    env.fill_query_nodes(&QUERY, 95).await;
    let begun = env.replace_index(TO_HNSW).await;
    assert_eq!((&begun["name"], &begun["state"]), (&"vector:replacement".into(), &"building".into()));
    assert_eq!(env.replace_index(TO_HNSW).await["id"], begun["id"]);
    env.restart_leader().await;
    env.delete(0..100).await;

    env.set_role_knobs("datanode", Knobs::default()).await;
    env.search_until("the nodes have no room", is_waiting_for_memory).await;
    env.restart_leader().await;
    assert_eq!(env.count_after_gc(&old_files).await, old_files.len());
    env.ctl("doctor").await;

    env.insert(3 * ROWS..4 * ROWS, 0).await;
    env.flush().await;
    env.delete(100..200).await;
    env.fill_query_nodes(&QUERY, 0).await;
    env.search_until_only("HNSW").await;
    let loaded = env.loaded_index_files().await;
    assert!(loaded.is_disjoint(&old_files));
    wait_for_indexes(&env, &["HNSW"]).await;
    env.wait_until_collected(&old_files).await;
    assert_eq!(env.count_after_gc(&loaded).await, loaded.len());

    // No version can swap an index for one without files, so the segments move.
    env.replace_index("--type FLAT").await;
    env.search_until_only("FLAT").await;
    wait_for_indexes(&env, &["FLAT"]).await;
    assert_eq!(env.replace_index("--type IVF_SQ8 --wait").await["name"], "vector");
    wait_for_indexes(&env, &["IVF_SQ8"]).await;
    env.check_rows("replaced three times").await;
    env.ctl("doctor").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_of_2_6_move_to_get_a_new_index() {
    an_index_is_replaced_whenever_the_leader_changes(OLD).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_of_3_0_are_reopened_with_a_new_index() {
    an_index_is_replaced_whenever_the_leader_changes(NEW).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_switched_collection_gets_its_old_index_back() {
    for version in [OLD, NEW] {
        let mut env = TestEnv::with_old_index(version).await;
        let old_files = env.loaded_index_files().await;
        env.fill_query_nodes(&QUERY[..1], 95).await;
        env.replace_index(TO_HNSW).await;
        let is_half_way = |list: &[Value]| is_waiting_for_memory(list) && list[1]["switched_copies"] != 0;
        env.search_until("one node has no room", is_half_way).await;
        let new_files = &env.loaded_index_files().await - &old_files;

        env.fill_query_nodes(&QUERY, 95).await;
        for done in ["cancelled", "was not running"] {
            assert_eq!(env.ctl(&format!("index cancel-replace {NAME} vector")).await["done"], done);
        }
        env.search_until_only("IVF_FLAT").await;
        assert_eq!(env.count_after_gc(&new_files).await, new_files.len(), "a node still has them");
        env.fill_query_nodes(&QUERY, 0).await;
        wait_for_indexes(&env, &["IVF_FLAT"]).await;
        env.check_rows("cancelled").await;
        env.wait_until_collected(&new_files).await;
        assert_eq!(env.loaded_index_files().await, old_files);
        env.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_index_stays_while_no_query_node_has_loaded_the_new_one() {
    let mut env = TestEnv::with_old_index(NEW).await;
    let count_nodes = async || items(&env.ctl("node list").await["nodes"]).len();
    let others = count_nodes().await - QUERY.len();
    env.set_role_power("querynode", Power::Stopped).await;
    eventually("their sessions end", TIMEOUT, async || (count_nodes().await == others).then_some(())).await;
    env.replace_index(TO_HNSW).await;
    eventually("the switch waits", TIMEOUT, async || {
        let list = env.ctl(&format!("index list --collection {NAME}")).await["indexes"].clone();
        assert_eq!(list[0]["type"], "IVF_FLAT", "{list}");
        (list[1]["copies"] == 6 && list[1]["reason"].is_string()).then_some(())
    })
    .await;
    env.set_role_power("querynode", Power::Running).await;
    assert_eq!(env.replace_index(&format!("{TO_HNSW} --wait")).await["name"], "vector");
    env.check_rows("the nodes are back").await;
    wait_for_indexes(&env, &["HNSW"]).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_work_is_refused_and_a_released_collection_needs_no_query_node() {
    let mut env = TestEnv::with_old_index(OLD).await;
    assert!(env.refused_replacement("--type HNSW --param metric_type=IP").await.contains("keeps the metric type"));
    assert!(env.refused_replacement("--type HNSW --param M=0").await.contains('M'));
    assert!(env.refused_replacement("--type INVERTED").await.contains("can't build"));

    // The second node leaves during a replacement.
    env.set_role_knobs("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    env.replace_index(TO_HNSW).await;
    assert!(env.refused_replacement("--type IVF_SQ8").await.contains("is being replaced"));
    env.sim.power(QUERY[1], Power::Stopped).await.unwrap();
    env.check_rows("one query node is left").await;
    env.set_role_knobs("datanode", Knobs::default()).await;
    let is_stuck = |list: &[Value]| list[1]["reason"].as_str().is_some_and(|text| text.contains("no other query node"));
    env.search_until("the switch is stuck", is_stuck).await;
    env.release().await;
    assert_eq!(env.replace_index(&format!("{TO_HNSW} --wait")).await["name"], "vector");
    env.load().await;
    assert!(env.refused_replacement("--type IVF_SQ8").await.contains("no second query node"));
    env.search_until_only("HNSW").await;
    env.sim.power(QUERY[1], Power::Running).await.unwrap();
    wait_for_indexes(&env, &["HNSW"]).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_sdk_replaces_and_cancels_and_an_undrop_has_the_old_index() {
    let mut env = TestEnv::with_old_index(NEW).await;
    env.set_role_knobs("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    let params = [("index_type", "HNSW"), ("params", r#"{"M": 8, "replace": true}"#)];
    let extra_params = params.map(|(key, value)| KeyValuePair { key: key.into(), value: value.into() }).into();
    let replace = CreateIndexRequest { extra_params, ..new_index(NAME) };
    let describe = |name: &str| DescribeIndexRequest {
        collection_name: NAME.into(),
        index_name: name.into(),
        ..Default::default()
    };
    call!(env, milvus.create_index(replace));
    let all = call!(env, milvus.describe_index(describe(""))).index_descriptions;
    assert_eq!(
        Vec::from_iter(all.iter().map(|index| (&*index.index_name, index.state()))),
        [("vector", IndexState::Finished)]
    );
    let new = call!(env, milvus.describe_index(describe("vector:replacement"))).index_descriptions.remove(0);
    assert_eq!((new.state(), new.indexed_rows, new.total_rows), (IndexState::InProgress, 0, 3 * ROWS));
    assert!(!format!("{:?}", new.params).contains("replace"));
    drop_index(&mut env, "vector:replacement").await;
    env.search_until_only("IVF_FLAT").await;

    call!(env, milvus.create_index(replace));
    env.ctl(&format!("collection drop {NAME}")).await;
    env.ctl(&format!("collection undrop {NAME}")).await;
    env.set_role_knobs("datanode", Knobs::default()).await;
    env.load().await;
    env.check_rows("undropped").await;
    env.search_until_only("IVF_FLAT").await;
    call!(env, milvus.create_index(replace));
    env.search_until_only("HNSW").await;
    env.ctl("doctor").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scalar_and_vector_indexes_are_replaced_at_once_under_steady_flushes() {
    for version in [OLD, NEW] {
        let flags = [format!("--milvus-version={version}")];
        let mut env = TestEnv::start_with_flags(Vec::new(), SESSION_S, None, &flags).await;
        recreate_with_scalars(&mut env).await;
        env.create_index().await;
        create_index(&mut env, "year", "INVERTED").await;
        env.insert(0..ROWS, 0).await;
        env.flush().await;
        env.load().await;
        wait_for_indexes(&env, &["IVF_FLAT", "INVERTED"]).await;
        env.ctl(&format!("index replace {NAME} year --type BITMAP")).await;
        env.replace_index(TO_HNSW).await;
        for batch in 1.. {
            assert!(batch < 50, "the replacements do not end");
            env.insert(batch * ROWS..(batch + 1) * ROWS, 0).await;
            env.flush().await;
            if items(&env.search_until("flushed", |_| true).await).len() == 2 {
                break;
            }
        }
        wait_for_indexes(&env, &["HNSW", "BITMAP"]).await;
        env.finish().await;
    }
}
