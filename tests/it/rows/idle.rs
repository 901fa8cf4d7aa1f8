//! Tests of collections that are released when nobody searches them, and of query nodes that are full.

use std::time::{Duration, Instant};

use roost::pb::milvus::{GetLoadingProgressRequest, LoadCollectionRequest, LoadPartitionsRequest};
use roost::pb::sim::{Knobs, WriteRequest};

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::operator::{SESSION_S, items};
use crate::support::client::{new_collection, new_index, with_timeout};
use crate::support::{eventually, soon};

/// A query node of 1 MiB holds two such collections.
const TENANT_ROWS: i64 = 12_000;
/// It holds one segment of this size.
pub(super) const LARGE_ROWS: i64 = 18_000;
/// A collection can be evicted after a minute without searches. No call shows that.
const EVICTION_DELAY: Duration = Duration::from_secs(65);
/// The leader looks for full nodes twice in this time.
const MEMORY_CHECKS: Duration = Duration::from_secs(25);

impl TestEnv {
    pub(super) async fn idle_collections(&self) -> Vec<String> {
        let list = self.ctl("load list").await;
        let idle = items(&list["loads"]).iter().filter(|load| load["idle"] == true);
        idle.map(|load| load["collection"].as_str().unwrap().to_owned()).collect()
    }

    pub(super) async fn wait_until_idle(&self, names: &[&str]) {
        soon("the expected collections are idle", async || (self.idle_collections().await == names).then_some(()))
            .await;
    }

    /// Begins to load a new collection, and returns its id.
    async fn add_tenant(&mut self, name: &str, rows: i64) -> i64 {
        self.add_tenant_in_segments(name, 1, rows).await
    }

    async fn add_tenant_in_segments(&mut self, name: &str, segments: i64, rows: i64) -> i64 {
        let collection_id = self.create_tenant(name, segments, rows).await;
        let load = LoadCollectionRequest { collection_name: name.into(), ..Default::default() };
        call!(self, milvus.load_collection(load));
        collection_id
    }

    async fn create_tenant(&mut self, name: &str, segments: i64, rows: i64) -> i64 {
        let request = new_collection(name).into_inner();
        call!(self, milvus.create_collection(request));
        let collection_id = self.client().describe(name).await.unwrap().collection_id;
        for segment in 0..segments {
            let inserts = (segment * rows..(segment + 1) * rows).collect();
            self.sim.write(WriteRequest { collection_id, inserts, ..Default::default() }).await.unwrap();
            self.sim.flush(collection_id).await.unwrap();
        }
        let index = new_index(name);
        call!(self, milvus.create_index(index));
        soon("its segments are sorted and indexed", async || {
            items(&self.ctl("task list").await["tasks"]).is_empty().then_some(())
        })
        .await;
        collection_id
    }

    pub(super) async fn ctl_for_query_node(&self, command: &str, position: usize) {
        let nodes = self.sim.nodes().await.unwrap();
        let node = nodes.iter().filter(|node| node.role == "querynode").nth(position).unwrap();
        self.ctl(&format!("{command} {}", node.server_id)).await;
    }

    pub(super) async fn with_small_nodes() -> Self {
        let env = TestEnv::start_with_flags(Vec::new(), SESSION_S, None, &["--memory-bytes=1048576".into()]).await;
        env.ctl("config set compaction.automatic=false").await;
        env
    }

    /// The first query node stays empty and frozen, so its memory is of no use.
    async fn with_full_node(tenants: [&str; 2]) -> (Self, Vec<i64>) {
        let mut env = TestEnv::with_small_nodes().await;
        env.ctl_for_query_node("node freeze", 0).await;
        let mut ids = Vec::new();
        for name in tenants {
            let id = env.add_tenant(name, TENANT_ROWS).await;
            soon("it is loaded", async || env.sim.keys(id).await.ok()).await;
            ids.push(id);
        }
        (env, ids)
    }

    async fn has_shortage(&mut self, name: &str) -> bool {
        let request = GetLoadingProgressRequest { collection_name: name.into(), ..Default::default() };
        let response = with_timeout(self.client().milvus.get_loading_progress(request)).await;
        response.ok().and_then(|r| r.status).is_some_and(|status| status.reason.contains("more bytes of memory"))
    }

    async fn wait_for_shortage(&mut self, name: &str) {
        soon("the load names the missing memory", async || self.has_shortage(name).await.then_some(())).await;
    }

    /// A complete load that lacks only new segments has no progress to ask for.
    pub(super) async fn wait_for_listed_shortage(&self) {
        soon("new segments do not fit", async || {
            self.ctl("load list").await.to_string().contains("more bytes of memory").then_some(())
        })
        .await;
    }

    /// Starts to load `late`, which fits once `unused` is evicted. A slow delegator passes on its refusals later.
    async fn start_late_load(&mut self, replicas: usize, slow_streaming_nodes: &[usize]) {
        self.ctl("collection alter unused --set collection.idle_release.seconds=86400").await;
        tokio::time::sleep(EVICTION_DELAY).await;
        let numbers = self.node_numbers("streamingnode").await;
        for position in slow_streaming_nodes {
            self.sim.set_knobs(numbers[*position], Knobs { slow_ms: 300, ..Knobs::default() }).await.unwrap();
        }
        self.ctl(&format!("load start late --replicas {replicas}")).await;
    }

    async fn wait_for_late_load(&mut self, late: i64) {
        soon("a replica is loaded", async || {
            assert!(!self.has_shortage("late").await);
            self.sim.keys(late).await.ok()
        })
        .await;
        assert_eq!(self.idle_collections().await, ["unused"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_search_of_an_idle_collection_finds_what_was_written_meanwhile() {
    let mut env = TestEnv::on_two_nodes().await;
    for property in ["collection.idle_release.seconds=soon", "database.idle_release.seconds=1"] {
        assert_ne!(env.cluster.ctl(&["collection", "alter", NAME, "--set", property]).await.code, 0, "{property}");
    }
    env.ctl("db alter default --set database.idle_release.seconds=1").await;
    env.wait_until_idle(&[NAME]).await;
    env.insert(3000..3100, 0).await;
    env.delete(0..50).await;
    env.flush().await;
    env.ctl("leader transfer").await;
    let partition_id = env.ensure_partition("part").await;
    env.insert(3100..3200, partition_id).await;
    env.wait_loaded().await;
    assert_eq!(env.idle_collections().await, [NAME]);
    assert_eq!(env.sim.keys(env.collection_id).await.unwrap(), Vec::from_iter(50..3200));

    env.wait_until_idle(&[NAME]).await;
    env.ctl(&format!("collection alter {NAME} --set collection.idle_release.seconds=0")).await;
    soon("it is loaded without a search", async || {
        (env.ctl("load list").await["loads"][0]["answering"] == 1).then_some(())
    })
    .await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_gives_up_the_collection_that_was_unused_longest_but_only_if_that_helps() {
    let (mut env, _) = TestEnv::with_full_node(["newer", "older"]).await;
    for name in ["older", "newer"] {
        env.ctl(&format!("collection alter {name} --set collection.idle_release.seconds=86400")).await;
        tokio::time::sleep(EVICTION_DELAY).await;
    }
    // Its first segment fits, and fills the node so far that it throttles writes.
    env.add_tenant_in_segments("huge", 10, 5_000).await;
    env.wait_for_shortage("huge").await;
    tokio::time::sleep(MEMORY_CHECKS).await;
    assert_eq!(env.idle_collections().await, [""; 0]);
    env.ctl("load release huge").await;

    let late = env.add_tenant("late", TENANT_ROWS - 100).await;
    soon("it is loaded", async || env.sim.keys(late).await.ok()).await;
    assert_eq!(env.idle_collections().await, ["older"]);
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_partition_of_a_served_collection_evicts_nothing() {
    let (mut env, _) = TestEnv::with_full_node(["busy", "unused"]).await;
    env.ctl("collection alter unused --set collection.idle_release.seconds=86400").await;
    let partition_id = env.ensure_partition("huge").await;
    let rows = TENANT_ROWS / 4;
    for segment in 0..16 {
        env.insert(segment * rows..(segment + 1) * rows, partition_id).await;
        env.flush().await;
    }
    env.create_index().await;
    env.wait_indexed(16 * rows).await;
    let load = |partition: &str| LoadPartitionsRequest {
        collection_name: NAME.into(),
        partition_names: vec![partition.into()],
        ..Default::default()
    };
    call!(env, milvus.load_partitions(load("_default")));
    env.wait_loaded().await;
    tokio::time::sleep(EVICTION_DELAY).await;

    call!(env, milvus.load_partitions(load("huge")));
    env.wait_for_shortage(NAME).await;
    tokio::time::sleep(MEMORY_CHECKS).await;
    assert_eq!(env.idle_collections().await, [""; 0]);
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_new_segment_does_not_keep_writes_throttled() {
    let (env, ids) = TestEnv::with_full_node(["busy", "unused"]).await;
    env.ctl("collection alter unused --set collection.idle_release.seconds=86400").await;
    tokio::time::sleep(EVICTION_DELAY).await;
    let collection_id = ids[0];
    let inserts = (TENANT_ROWS..3 * TENANT_ROWS).collect();
    env.sim.write(WriteRequest { collection_id, inserts, ..Default::default() }).await.unwrap();
    env.sim.flush(collection_id).await.unwrap();
    env.wait_for_listed_shortage().await;
    assert_eq!(env.idle_collections().await, [""; 0]);

    env.ctl("config set quota.protections.memory.query_node_low=0.6").await;
    env.wait_until_idle(&["unused"]).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_segments_that_fit_only_in_part_evict_only_if_that_helps() {
    let (env, ids) = TestEnv::with_full_node(["busy", "unused"]).await;
    env.ctl("collection alter unused --set collection.idle_release.seconds=86400").await;
    // They reach the node together, like the segments of an import.
    env.ctl_for_query_node("node freeze", 1).await;
    let collection_id = ids[0];
    let rows = TENANT_ROWS / 8;
    for segment in 8..40 {
        let inserts = (segment * rows..(segment + 1) * rows).collect();
        env.sim.write(WriteRequest { collection_id, inserts, ..Default::default() }).await.unwrap();
        env.sim.flush(collection_id).await.unwrap();
    }
    tokio::time::sleep(EVICTION_DELAY).await;

    env.ctl_for_query_node("node freeze --undo", 1).await;
    env.wait_for_listed_shortage().await;
    tokio::time::sleep(MEMORY_CHECKS).await;
    assert_eq!(env.idle_collections().await, [""; 0]);

    // A frozen node takes no more of them, so an eviction ends its throttling.
    env.ctl_for_query_node("node freeze", 1).await;
    env.wait_until_idle(&["unused"]).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_eviction_counts_on_every_node_that_it_frees() {
    let mut env = TestEnv::with_small_nodes().await;
    let unused = env.add_tenant_in_segments("unused", 2, LARGE_ROWS).await;
    soon("it is loaded", async || env.sim.keys(unused).await.ok()).await;
    let late = env.create_tenant("late", 1, LARGE_ROWS).await;
    env.ctl("config set query.exhausted_pause_ms=600000").await;
    // The evicted segments stay for a moment.
    for number in env.node_numbers("querynode").await {
        env.sim.set_knobs(number, Knobs { slow_ms: 900, ..Knobs::default() }).await.unwrap();
    }
    env.start_late_load(1, &[0, 1]).await;
    soon("it is evicted", async || (env.idle_collections().await == ["unused"]).then_some(())).await;
    // The first node has caused the eviction. The second refuses the segment while that is under way.
    env.ctl_for_query_node("node freeze", 0).await;
    env.wait_for_late_load(late).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_cannot_fit_does_not_fail_the_one_that_can() {
    let mut env = TestEnv::with_small_nodes().await;
    for (frozen, name) in [(1, "busy"), (0, "unused")] {
        env.ctl_for_query_node("node freeze", frozen).await;
        let id = env.add_tenant(name, LARGE_ROWS).await;
        soon("it is loaded", async || env.sim.keys(id).await.ok()).await;
        env.ctl_for_query_node("node freeze --undo", frozen).await;
    }
    let late = env.create_tenant("late", 1, LARGE_ROWS).await;
    // The replica that cannot fit is refused last.
    env.start_late_load(2, &[1]).await;
    env.wait_for_late_load(late).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_says_what_is_missing_and_never_gives_up_a_busy_collection() {
    let (mut env, ids) = TestEnv::with_full_node(["busy", "unused"]).await;
    let late = env.add_tenant("late", TENANT_ROWS).await;
    let started = Instant::now();
    env.wait_for_shortage("late").await;
    assert!(started.elapsed() < Duration::from_secs(15));

    env.ctl("db alter default --set database.idle_release.seconds=86400").await;
    eventually("the load completes", TIMEOUT * 3, async || {
        env.sim.keys(ids[0]).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        env.sim.keys(late).await.ok()
    })
    .await;
    assert_eq!(env.idle_collections().await, ["unused"]);

    soon("a search that cannot evict the busy ones fails with the cause", async || {
        for id in [ids[0], late] {
            env.sim.keys(id).await.unwrap();
        }
        env.sim.keys(ids[1]).await.unwrap_err().message().contains("more bytes of memory").then_some(())
    })
    .await;
    env.wait_until_idle(&["unused"]).await;
    soon("the idle collection is a problem", async || {
        let report = env.cluster.ctl(&["-o", "json", "problems"]).await.stdout;
        ["collection_unserved", "No replica of default.unused", "more bytes of memory"]
            .iter()
            .all(|text| report.contains(text))
            .then_some(())
    })
    .await;

    env.ctl("load release late").await;
    let started = Instant::now();
    eventually("it fits again", TIMEOUT * 3, async || env.sim.keys(ids[1]).await.ok()).await;
    soon("the problem ends", async || {
        (!env.cluster.ctl(&["-o", "json", "problems"]).await.stdout.contains("collection_unserved")).then_some(())
    })
    .await;
    assert!(started.elapsed() < Duration::from_secs(90), "the problem has only expired");
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wake_that_is_refused_after_the_load_timeout_becomes_idle_again() {
    let (mut env, _) = TestEnv::with_full_node(["busy", "unused"]).await;
    env.ctl("collection alter unused --set collection.idle_release.seconds=1").await;
    env.wait_until_idle(&["unused"]).await;
    env.ctl("collection alter unused --set collection.idle_release.seconds=86400").await;
    let late = env.add_tenant("late", TENANT_ROWS).await;
    soon("it is loaded", async || env.sim.keys(late).await.ok()).await;

    env.ctl("config set query.load_timeout_ms=2000").await;
    env.ctl_for_query_node("node freeze", 1).await;
    env.ctl("load start unused").await;
    env.wait_until_idle(&[]).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    env.ctl_for_query_node("node freeze --undo", 1).await;
    env.wait_until_idle(&["unused"]).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_of_mapped_files_wakes_although_its_node_refuses_concurrent_loads() {
    let mut env = TestEnv::with_small_nodes().await;
    env.ctl_for_query_node("node freeze", 0).await;
    env.set_role_knobs("querynode", Knobs { mapped_load_bytes: 200_000, ..Knobs::default() }).await;
    let id = env.add_tenant_in_segments("mapped", 12, 5_000).await;
    soon("it is loaded", async || {
        assert!(!env.has_shortage("mapped").await);
        env.sim.keys(id).await.ok()
    })
    .await;
    env.ctl("collection alter mapped --set collection.idle_release.seconds=1").await;
    env.wait_until_idle(&["mapped"]).await;
    assert_eq!(env.sim.keys(id).await.unwrap().len(), 60_000);

    env.ctl("alias create current --collection mapped").await;
    env.wait_until_idle(&["mapped"]).await;
    env.ctl("collection alter mapped --set collection.idle_release.seconds=86400").await;
    env.ctl(&format!("alias alter current --collection {NAME}")).await;
    assert_eq!(env.idle_collections().await, [""; 0], "it wakes before its alias moves");
    env.finish().await;
}
