//! Tests of the leader's problem reports, and that a problem's start time survives a leader change.

use roost_raft::kv::Space;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::monitor::{LeaderReport, ReadLeaderReportRequest};
use roost_state_machine::state::engine::tables::TSO_BOUND;

use super::*;

/// Waits for a report of this Raft term that has, or lacks, the quota denial. Returns when the denial began.
async fn denied_since(node: &TestNode, term: u64, is_denied: bool) -> Option<u64> {
    let mut monitor = MonitorClient::new(dial(&node.internal).await);
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let answer = monitor.read_leader_report(ReadLeaderReportRequest { watched: true, wait_ms: 0 }).await;
        let report: LeaderReport = answer.unwrap().into_inner();
        let denial = report.problems.iter().find(|problem| problem.kind == "requests_denied");
        if report.term == term && denial.is_some() == is_denied {
            return denial.map(|problem| problem.since_ms);
        }
        assert!(Instant::now() < deadline, "{report:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(super) async fn wait_for_problem(leader: &TestNode, kind: &str) {
    let mut monitor = MonitorClient::new(dial(&leader.internal).await);
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let report = monitor
            .read_leader_report(ReadLeaderReportRequest { watched: true, wait_ms: 0 })
            .await
            .unwrap()
            .into_inner();
        if report.problems.iter().any(|problem| problem.kind == kind) {
            return;
        }
        assert!(Instant::now() < deadline, "{report:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stops_is_a_problem() {
    let nodes = cluster().await;
    nodes[0].health.set_stopping();
    wait_for_problem(&nodes[0], "leader_not_ready").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oracle_that_cannot_open_is_a_problem() {
    let nodes = cluster().await;
    nodes[0].raft.write(|txn| {
        txn.put(Space::STATE, TSO_BOUND.key(&()), b"\xff".to_vec());
        Vec::new()
    });
    elect(&nodes, 2, 2);
    wait_for_problem(&nodes[1], "no_timestamps").await;
}

fn deny(nodes: &[TestNode]) {
    reconfigure(nodes, |config| {
        config.quota.force_deny_ddl = true;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_problem_keeps_its_time_under_a_leader_that_had_not_heard_of_it() {
    let nodes = cluster().await;
    // A node that knows no leader fetches no report.
    nodes[1].raft.follow(1, None);
    deny(&nodes);
    let before = denied_since(&nodes[0], 1, true).await;
    elect(&nodes, 2, 2);
    assert_eq!(denied_since(&nodes[1], 2, true).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_problem_keeps_its_time_if_a_new_leader_misses_it_at_first() {
    let nodes = cluster().await;
    deny(&nodes[..1]);
    let before = denied_since(&nodes[0], 1, true).await;
    elect(&nodes, 2, 2);
    denied_since(&nodes[1], 2, false).await;
    deny(&nodes);
    assert_eq!(denied_since(&nodes[1], 2, true).await, before);
}

/// Only settings, an upgrade of Milvus or older data can lead there, so the test adds the lines itself.
#[tokio::test(flavor = "multi_thread")]
async fn grants_that_a_proxy_cannot_read_are_a_problem() {
    use roost_milvus::access::policy::GroupMembers;
    use roost_state_machine::state::access::{GrantKey, ObjectType};
    let nodes = cluster().await;
    roost_cluster::testing::wait_until("root exists", || nodes[0].policy.current().unwrap().user("root").is_some())
        .await;
    let object = "x".repeat(roost_state_machine::limits::REPLY_BYTES_MAX / 64);
    for number in 0..64 {
        let key = GrantKey {
            role: format!("r{number}"),
            object_type: ObjectType::Collection,
            database: "default".into(),
            object: object.clone(),
            privilege: "*".into(),
        };
        nodes[0].policy.for_proxies().unwrap().add_grant(&key, &GroupMembers::new());
    }
    wait_for_problem(&nodes[0], "grants_too_large").await;
}
