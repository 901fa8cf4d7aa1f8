//! Tests what the nodes log during startup, shutdown and an outage.

use crate::support::Cluster;
use crate::support::config::Settings;

/// These warnings are ignored, because they only show that the tests overload the machine.
const OVERLOAD_WARNINGS: [&str; 2] = ["syncing the write-ahead log", "process was suspended"];

fn warnings_and_errors(log: &str) -> Vec<&str> {
    let lines = log.lines().filter(|line| line.contains(" WARN ") || line.contains(" ERROR "));
    lines.filter(|line| !OVERLOAD_WARNINGS.iter().any(|text| line.contains(text))).collect()
}

/// Long election timeouts prevent spontaneous leader changes.
fn long_timeouts() -> Settings {
    let times = [
        ("ROOST_RAFT_ELECTION_MIN_MS", 1500),
        ("ROOST_RAFT_ELECTION_MAX_MS", 2000),
        ("ROOST_RAFT_QUORUM_LOSS_PROBE_MS", 4000),
    ];
    times.map(|(variable, ms)| (variable, ms.to_string())).into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_and_a_stop_are_quiet_and_an_outage_costs_a_line() {
    let mut cluster = Cluster::start_with(3, long_timeouts()).await;
    cluster.client(1).create("books").await.unwrap();
    for (id, peer) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        cluster.wait_for_log_line(id, &format!("peer reached peer={peer}")).await;
    }
    let first = cluster.leader().await;
    cluster.stop(first).await;
    assert_eq!(warnings_and_errors(&cluster.log_of(first)), [""; 0]);

    let leader = cluster.leader().await;
    let follower = cluster.followers().await[0];
    for id in [leader, follower] {
        cluster.wait_for_log_line(id, "peer unreachable").await;
        let log = cluster.log_of(id);
        assert!(matches!(warnings_and_errors(&log)[..], [line] if line.contains("Connection refused")), "{log}");
    }
    let before = cluster.log_of(leader).lines().count();
    cluster.node(follower).kill();
    cluster.wait_for_log_line(leader, "quorum lost").await;
    assert!(cluster.log_of(leader).lines().count() < before + 10);
    cluster.node(first).start();
    cluster.wait_for_log_line(leader, "peer is back").await;
    cluster.wait_for_log_line(leader, "quorum regained").await;
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn the_allocator_has_a_thread_that_returns_memory() {
    let mut roostd = std::process::Command::new(crate::support::program("roostd"));
    // jemalloc then prints the options from each source. The simulation needs the thread to be off.
    let output = roostd.arg("--version").env("MALLOC_CONF", "confirm_conf:true,background_thread:false").output();
    let text = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(text.contains("background_thread:true"), "{text}");
}
