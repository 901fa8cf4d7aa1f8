//! Tests managing and inspecting a loaded collection with roostctl.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use roost::pb::sim::Power;
use roost::state::DEFAULT_GROUP;
use serde_json::{Value, json};

use super::TIMEOUT;
use super::life::{NAME, TestEnv};
use crate::http::{get, post};
use crate::support::config::Settings;

/// A session TTL longer than any wait in these tests, so that no session expires.
pub(super) const SESSION_S: u32 = 300;

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the nodes that serve a plan's segments, or none while any segment is not yet on its planned node.
fn holders(plan: &Value) -> BTreeSet<i64> {
    let holder = |item: &Value| item["node"].as_i64().filter(|_| item["reason"] == "has it");
    items(&plan["segments"]).iter().map(holder).collect::<Option<_>>().unwrap_or_default()
}

impl TestEnv {
    pub(super) async fn on_two_nodes() -> Self {
        Self::on_two_nodes_with(Settings::new()).await
    }

    pub(super) async fn on_two_nodes_with(settings: Settings) -> Self {
        let mut env = TestEnv::start_with_flags(settings, SESSION_S, None, &["--wals=woodpecker,kafka".into()]).await;
        env.insert(0..3000, 0).await;
        env.flush().await;
        env.create_index().await;
        env.wait_indexed(3000).await;
        env.ctl(&format!("load start {NAME}")).await;
        env.poll_ctl(&format!("load plan {NAME}"), |plan| holders(plan).len() == 2).await;
        env
    }

    pub(super) async fn ctl(&self, line: &str) -> Value {
        self.cluster.ctl(&format!("-y -o json {line}").split(' ').collect::<Vec<_>>()).await.json()
    }

    /// Repeats a command until its output meets the condition, and checks the rows each time.
    async fn poll_ctl(&mut self, line: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        let started = Instant::now();
        loop {
            self.check_rows(line).await;
            let output = self.cluster.ctl(&format!("-o json {line}").split(' ').collect::<Vec<_>>()).await;
            if let Some(found) = serde_json::from_str(&output.stdout).ok().filter(&predicate) {
                return found;
            }
            assert!(started.elapsed() < TIMEOUT, "{line}: {output:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Checks that Milvus' management routes list a query node's segments, and no channel.
    async fn assert_distribution(&self, node: i64, segments: usize) {
        let http = &self.cluster.addrs(1).http;
        let (status, response) = get(http, &format!("/management/batch/nodes/distribution?node_id={node}")).await;
        assert_eq!(status, 200, "{response}");
        let held: Value = serde_json::from_str(&response).unwrap();
        assert_eq!((items(&held["sealed_segmentIDs"]).len(), &held["channel_names"]), (segments, &json!([])));
        let check = format!("/management/querycoord/distribution/check?source_node_id={node}&target_node_id={node}");
        assert_eq!(get(http, &check).await, (200, json!({ "msg": "OK" }).to_string()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_and_replicas_move_as_an_operator_says() {
    let mut env = TestEnv::on_two_nodes().await;
    let plan = format!("load plan {NAME}");
    let mut nodes = holders(&env.poll_ctl(&plan, |plan| holders(plan).len() == 2).await);
    env.poll_ctl(&format!("load explain {NAME}"), |plan| plan["notes"][0] == "the load is at 100%").await;
    let emptied = nodes.pop_first().unwrap();
    env.ctl(&format!("load move {NAME} --from {emptied}")).await;
    env.poll_ctl(&plan, |plan| holders(plan) == nodes).await;
    let back = json!({ "source_node_id": nodes.first(), "target_node_id": emptied }).to_string();
    let (status, response) = post(&env.cluster.addrs(1).http, "/management/batch/transfer", &back).await;
    assert_eq!(status, 200, "{response}");
    let moved = env.poll_ctl(&plan, |plan| holders(plan) == [emptied].into()).await;
    env.assert_distribution(emptied, items(&moved["segments"]).len()).await;
    assert_eq!(env.ctl(&format!("{plan} --policy roundrobin")).await["policy"], "RoundRobinBalancer");
    assert_eq!(env.ctl("load balance").await["policy"], "ChannelLevelScoreBalancer");

    env.ctl("group create fast").await;
    env.ctl(&format!("group transfer --from {DEFAULT_GROUP} --to fast")).await;
    let groups = env.poll_ctl("group list", |list| items(&list["groups"][1]["nodes"]).len() == 1).await;
    let fast = groups["groups"][1]["nodes"][0].as_i64().unwrap();
    env.ctl(&format!("replica transfer {NAME} --from {DEFAULT_GROUP} --to fast")).await;
    env.poll_ctl(&plan, |plan| holders(plan) == [fast].into()).await;
    env.ctl(&format!("replica set {NAME} --group fast,{DEFAULT_GROUP}")).await;
    env.poll_ctl(&plan, |plan| holders(plan).len() == 2 && items(&plan["channels"]).len() == 4).await;
    env.poll_ctl(&format!("replica list {NAME}"), |list| items(&list["replicas"]).len() == 2).await;
    let is_served = |check: &Value| check["state"] == "Healthy" && check["message"] == "2 of 2 replicas answer";
    env.poll_ctl("health --all", |health| items(&health["checks"]).iter().any(is_served)).await;

    let revision = env.ctl("event list -n 1").await["id"].clone();
    env.ctl(&format!("load release {NAME}")).await;
    env.ctl("group alter fast --requests 0 --limits 0").await;
    env.ctl("group drop fast").await;
    let leader = env.cluster.leader().await;
    env.cluster.restart(leader);
    env.cluster.ready().await;
    let resumed =
        env.cluster.ctl(&["event", "list", "--after", &revision.to_string(), "--kind", "load"]).await.ok().stdout;
    assert!(
        resumed.contains("released") && !resumed.contains("requested") && !resumed.contains("elected"),
        "{resumed}"
    );
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_nodes_are_replaced_before_their_sessions_end() {
    let mut env = TestEnv::on_two_nodes().await;
    for role in ["querynode", "streamingnode"] {
        env.sim.power(env.pick_node(role).await, Power::Crashed).await.unwrap();
    }
    env.insert(3000..3100, 0).await;
    let is_done = |item: &Value| item["state"] == "Completed" && item["segments"].as_u64() > Some(0);
    env.poll_ctl("node recoveries", |list| items(&list["recoveries"]).iter().any(is_done)).await;
    let is_down = |check: &&Value| check["scope"] == "node" && check["state"] == "Unhealthy";
    env.poll_ctl("health", |all| {
        all["state"] == "Degraded" && items(&all["checks"]).iter().filter(is_down).count() == 2
    })
    .await;
    env.finish().await;
}
