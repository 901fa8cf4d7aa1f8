//! An operator steers a loaded collection with roostctl, and sees what happens to it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use roost::pb::sim::Power;
use roost::state::DEFAULT_GROUP;
use serde_json::{Value, json};

use super::RECOVERY;
use super::life::{Life, NAME};
use crate::http::{get, post};
use crate::support::config::Settings;

/// Longer than any wait of these tests, so that no session ends.
pub(super) const SESSION_S: u32 = 300;

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the nodes that search the segments of a plan, or none while a segment is not in its place.
fn holders(plan: &Value) -> BTreeSet<i64> {
    let holder = |one: &Value| one["node"].as_i64().filter(|_| one["reason"] == "has it");
    items(&plan["segments"]).iter().map(holder).collect::<Option<_>>().unwrap_or_default()
}

impl Life {
    pub(super) async fn on_two_nodes() -> Self {
        Self::on_two_nodes_with(Settings::new()).await
    }

    pub(super) async fn on_two_nodes_with(settings: Settings) -> Self {
        let mut life = Life::begin_with(settings, SESSION_S).await;
        life.insert(0..3000, 0).await;
        life.flush().await;
        life.index().await;
        life.indexed(3000).await;
        life.ctl(&format!("load start {NAME}")).await;
        life.until(&format!("load plan {NAME}"), |plan| holders(plan).len() == 2).await;
        life
    }

    pub(super) async fn ctl(&self, line: &str) -> Value {
        self.cluster.ctl(&format!("-y -o json {line}").split(' ').collect::<Vec<_>>()).await.json()
    }

    /// Repeats a command until its output meets the condition, and checks the rows each time.
    async fn until(&mut self, line: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        loop {
            self.check(line).await;
            let ran = self.cluster.ctl(&format!("-o json {line}").split(' ').collect::<Vec<_>>()).await;
            if let Some(found) = serde_json::from_str(&ran.stdout).ok().filter(&holds) {
                return found;
            }
            assert!(began.elapsed() < RECOVERY, "{line}: {ran:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Checks that Milvus' routes name the segments of a query node, and no channel.
    async fn shows_distribution(&self, node: i64, segments: usize) {
        let http = &self.cluster.at(1).http;
        let (status, answer) = get(http, &format!("/management/batch/nodes/distribution?node_id={node}")).await;
        assert_eq!(status, 200, "{answer}");
        let held: Value = serde_json::from_str(&answer).unwrap();
        assert_eq!((items(&held["sealed_segmentIDs"]).len(), &held["channel_names"]), (segments, &json!([])));
        let check = format!("/management/querycoord/distribution/check?source_node_id={node}&target_node_id={node}");
        assert_eq!(get(http, &check).await, (200, json!({ "msg": "OK" }).to_string()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_and_replicas_move_as_an_operator_says() {
    let (mut life, plan) = (Life::on_two_nodes().await, format!("load plan {NAME}"));
    let mut nodes = holders(&life.until(&plan, |plan| holders(plan).len() == 2).await);
    life.until(&format!("load explain {NAME}"), |plan| plan["notes"][0] == "the load is at 100%").await;
    let emptied = nodes.pop_first().unwrap();
    life.ctl(&format!("load move {NAME} --from {emptied}")).await;
    life.until(&plan, |plan| holders(plan) == nodes).await;
    let back = json!({ "source_node_id": nodes.first(), "target_node_id": emptied }).to_string();
    let (status, answer) = post(&life.cluster.at(1).http, "/management/batch/transfer", &back).await;
    assert_eq!(status, 200, "{answer}");
    let moved = life.until(&plan, |plan| holders(plan) == [emptied].into()).await;
    life.shows_distribution(emptied, items(&moved["segments"]).len()).await;
    assert_eq!(life.ctl(&format!("{plan} --policy roundrobin")).await["policy"], "RoundRobinBalancer");
    assert_eq!(life.ctl("load balance").await["policy"], "ChannelLevelScoreBalancer");

    life.ctl("group create fast").await;
    life.ctl(&format!("group transfer --from {DEFAULT_GROUP} --to fast")).await;
    let groups = life.until("group list", |list| items(&list["groups"][1]["nodes"]).len() == 1).await;
    let fast = groups["groups"][1]["nodes"][0].as_i64().unwrap();
    life.ctl(&format!("replica transfer {NAME} --from {DEFAULT_GROUP} --to fast")).await;
    life.until(&plan, |plan| holders(plan) == [fast].into()).await;
    life.ctl(&format!("replica set {NAME} --group fast,{DEFAULT_GROUP}")).await;
    life.until(&plan, |plan| holders(plan).len() == 2 && items(&plan["channels"]).len() == 4).await;
    life.until(&format!("replica list {NAME}"), |list| items(&list["replicas"]).len() == 2).await;
    let is_served = |check: &Value| check["state"] == "Healthy" && check["message"] == "2 of 2 replicas answer";
    life.until("health --all", |health| items(&health["checks"]).iter().any(is_served)).await;

    let revision = life.ctl("event list -n 1").await["id"].clone();
    life.ctl(&format!("load release {NAME}")).await;
    life.ctl("group alter fast --requests 0 --limits 0").await;
    life.ctl("group drop fast").await;
    let leader = life.cluster.leader().await;
    life.cluster.restart(leader);
    life.cluster.ready().await;
    let resumed =
        life.cluster.ctl(&["event", "list", "--after", &revision.to_string(), "--kind", "load"]).await.ok().stdout;
    assert!(
        resumed.contains("released") && !resumed.contains("requested") && !resumed.contains("elected"),
        "{resumed}"
    );
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_nodes_are_replaced_before_their_sessions_end() {
    let mut life = Life::on_two_nodes().await;
    for role in ["querynode", "streamingnode"] {
        life.sim.power(life.one(role).await, Power::Crashed).await.unwrap();
    }
    life.insert(3000..3100, 0).await;
    let is_done = |one: &Value| one["state"] == "Completed" && one["segments"].as_u64() > Some(0);
    life.until("node recoveries", |list| items(&list["recoveries"]).iter().any(is_done)).await;
    let is_down = |check: &&Value| check["scope"] == "node" && check["state"] == "Unhealthy";
    life.until("health", |all| all["state"] == "Degraded" && items(&all["checks"]).iter().filter(is_down).count() == 2)
        .await;
    life.end().await;
}
