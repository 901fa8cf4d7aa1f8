//! Tests of delegators that cannot follow a change that the WAL does not carry. A query is right, or it fails.

use std::ops::Range;
use std::time::Duration;

use roost::pb::internal::{GetImportProgressRequest, ImportFile, ImportJobState, ImportRequestInternal};
use roost::pb::milvus::{LoadCollectionRequest, ReleasePartitionsRequest, TruncateCollectionRequest};
use roost::pb::query::GetShardLeadersRequest;
use roost::pb::sim::Knobs;

use super::idle::LARGE_ROWS;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::operator::SESSION_S;
use super::slow_logs::with_deadline;
use crate::support::client::with_timeout;
use crate::support::soon;

/// Longer than a delegator may lack a change that shows in the catalog.
const GRACE_PERIOD: Duration = Duration::from_secs(25);
/// A small node holds these, but not half of them beside `LARGE_ROWS`.
const NEWER_ROWS: i64 = 26_000;

impl TestEnv {
    /// Returns the id of the job.
    pub(super) async fn start_import(&mut self, keys: Range<i64>) -> String {
        let import = ImportRequestInternal {
            collection_id: self.collection_id,
            partition_i_ds: vec![self.partition_id("_default").await],
            schema: Some(self.schema.clone()),
            files: vec![ImportFile { id: 0, paths: vec![format!("/import/{}-{}.json", keys.start, keys.end - 1)] }],
            ..Default::default()
        };
        call!(self, datacoord.import_v2(import), Ok).job_id
    }

    pub(super) async fn wait_for_job(&self, job: &str, state: &str) {
        let show = format!("import-job show {job}");
        soon("the import advances", async || (self.ctl(&show).await["state"] == state).then_some(())).await;
    }

    /// Returns the published delegators of each shard.
    async fn shard_leaders(&mut self) -> Vec<Vec<i64>> {
        let collection_id = self.collection_id;
        let request = GetShardLeadersRequest { collection_id, with_unserviceable_shards: true, ..Default::default() };
        call!(self, querycoord.get_shard_leaders(request), Ok).shards.into_iter().map(|shard| shard.node_ids).collect()
    }

    /// Returns a collection whose partition `old` fills the only usable query node.
    async fn with_full_partition() -> Self {
        let mut env = TestEnv::with_small_nodes().await;
        env.ctl_for_query_node("node freeze", 0).await;
        let old = env.ensure_partition("old").await;
        env.insert(0..LARGE_ROWS, old).await;
        env.flush().await;
        env.create_index().await;
        env.wait_indexed(LARGE_ROWS).await;
        env.load().await;
        env
    }

    /// Neither shard's segment fits, or that shard would switch and make room for the other.
    async fn flush_what_does_not_fit(&mut self) {
        self.insert(LARGE_ROWS..LARGE_ROWS + NEWER_ROWS, 0).await;
        self.flush().await;
        self.wait_for_listed_shortage().await;
    }

    async fn release_old_partition(&mut self) {
        let partition_names = vec!["old".to_owned()];
        let release = ReleasePartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
        call!(self, milvus.release_partitions(release));
        self.keys.retain(|key| *key >= LARGE_ROWS);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_rotate_while_a_new_segment_does_not_fit() {
    for changes_leader in [false, true] {
        let mut env = TestEnv::with_full_partition().await;
        env.flush_what_does_not_fit().await;
        if changes_leader {
            env.ctl("leader transfer").await;
            env.wait_for_listed_shortage().await;
        }
        env.release_old_partition().await;
        env.drop_partition("old").await;
        assert!(changes_leader || env.sim.keys(env.collection_id).await.is_ok(), "searches continue");
        env.check_rows("the oldest is dropped").await;
        let new = env.ensure_partition("new").await;
        env.insert(100_000..100_010, new).await;
        env.check_rows("written to a new partition").await;
        soon("the release has made room", async || {
            (env.ctl("load list").await["loads"][0]["error"] == "").then_some(())
        })
        .await;
        env.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_that_does_not_fit_completes_only_when_searches_find_it() {
    let mut env = TestEnv::with_full_partition().await;
    let job = env.start_import(LARGE_ROWS..2 * LARGE_ROWS).await;
    env.wait_for_listed_shortage().await;
    let new = env.ensure_partition("new").await;
    env.insert(100_000..100_010, new).await;
    env.ctl("leader transfer").await;
    tokio::time::sleep(GRACE_PERIOD).await;
    let request = GetImportProgressRequest { job_id: job.clone(), ..Default::default() };
    assert_eq!(call!(env, datacoord.get_import_progress(request), Ok).state(), ImportJobState::Importing);
    // The shard whose segment fits shows its part already.
    env.unknown.extend(LARGE_ROWS..2 * LARGE_ROWS);
    env.check_rows("the import is still running").await;
    env.unknown.clear();

    env.ctl_for_query_node("node freeze --undo", 0).await;
    env.wait_for_job(&job, "completed").await;
    env.keys.extend(LARGE_ROWS..2 * LARGE_ROWS);
    env.check_rows("the import is complete").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_delegator_is_hidden_before_an_import_completes() {
    let mut env = TestEnv::start_with(Vec::new(), SESSION_S).await;
    env.create_index().await;
    let load = LoadCollectionRequest { collection_name: NAME.into(), replica_number: 2, ..Default::default() };
    call!(env, milvus.load_collection(load));
    env.wait_loaded().await;
    let leaders = env.shard_leaders().await;
    let nodes = env.sim.nodes().await.unwrap();
    let preferred = nodes.iter().find(|node| node.server_id == leaders[0][0]).unwrap().number;
    env.sim.set_knobs(preferred, Knobs { unreachable: true, ..Knobs::default() }).await.unwrap();

    let job = env.start_import(0..100).await;
    env.wait_for_job(&job, "completed").await;
    env.keys.extend(0..100);
    env.check_rows("imported").await;
    env.sim.set_knobs(preferred, Knobs::default()).await.unwrap();
    soon("both replicas are published", async || {
        env.check_rows("the node is back").await;
        env.shard_leaders().await.iter().all(|nodes| nodes.len() == 2).then_some(())
    })
    .await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn searches_fail_if_the_last_delegator_cannot_follow_a_truncation() {
    let mut env = TestEnv::start_with(Vec::new(), SESSION_S).await;
    env.create_index().await;
    env.load().await;
    env.insert(0..100, 0).await;
    env.set_role_knobs("streamingnode", Knobs { unreachable: true, ..Knobs::default() }).await;
    let truncation = TruncateCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let _ = with_timeout(env.client().milvus.truncate_collection(with_deadline(truncation))).await;
    soon("searches fail", async || env.sim.keys(env.collection_id).await.err()).await;
    env.set_role_knobs("streamingnode", Knobs::default()).await;
    env.keys.clear();
    env.check_rows("the nodes are back").await;
    env.finish().await;
}
