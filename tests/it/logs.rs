//! What a person finds in the logs after a start, a stop and an outage.

use crate::support::config::Settings;
use crate::support::{Cluster, soon};

/// These warnings are about the machine, which the tests overload.
const OF_THE_MACHINE: [&str; 2] = ["syncing the write-ahead log", "process was suspended"];

fn complaints(log: &str) -> Vec<&str> {
    let lines = log.lines().filter(|line| line.contains(" WARN ") || line.contains(" ERROR "));
    lines.filter(|line| !OF_THE_MACHINE.iter().any(|text| line.contains(text))).collect()
}

/// A leader must not change by itself.
fn patient() -> Settings {
    let times = [
        ("ROOST_RAFT_ELECTION_MIN_MS", 1500),
        ("ROOST_RAFT_ELECTION_MAX_MS", 2000),
        ("ROOST_RAFT_QUORUM_LOSS_PROBE_MS", 4000),
    ];
    times.map(|(variable, ms)| (variable, ms.to_string())).into()
}

async fn logged(cluster: &Cluster, id: u64, text: &str) {
    soon(text, async || cluster.log_of(id).contains(text).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_and_a_stop_are_quiet_and_an_outage_costs_a_line() {
    let mut cluster = Cluster::start_with(3, patient()).await;
    cluster.client(1).create("books").await.unwrap();
    for (id, peer) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        logged(&cluster, id, &format!("peer reached peer={peer}")).await;
    }
    let first = cluster.leader().await;
    cluster.stop(first).await;
    assert_eq!(complaints(&cluster.log_of(first)), [""; 0]);

    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    for id in [leader, follower] {
        logged(&cluster, id, "peer unreachable").await;
        let log = cluster.log_of(id);
        assert!(matches!(complaints(&log)[..], [line] if line.contains("Connection refused")), "{log}");
    }
    let before = cluster.log_of(leader).lines().count();
    cluster.node(follower).kill();
    logged(&cluster, leader, "quorum lost").await;
    assert!(cluster.log_of(leader).lines().count() < before + 10);
    cluster.node(first).start();
    logged(&cluster, leader, "peer is back").await;
    logged(&cluster, leader, "quorum regained").await;
}
