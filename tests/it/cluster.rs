//! Tests that acknowledged writes survive and are visible on all three nodes, whether any one node dies or all of them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::support::client::new_collection;
use crate::support::writers::Writers;
use crate::support::{Cluster, eventually, soon};

/// The upper bound for a failover even on a busy machine. The documented limit is 1.5 s on an idle machine.
const FAILOVER_MAX: Duration = Duration::from_secs(10);

#[track_caller]
fn assert_none_lost(acknowledged: &[String], found: &[String], node: u64) {
    let found: BTreeSet<&String> = found.iter().collect();
    let lost: Vec<&String> = acknowledged.iter().filter(|name| !found.contains(name)).collect();
    assert!(lost.is_empty(), "node {node} lost {} of {}: {lost:?}", lost.len(), acknowledged.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_through_one_node_is_seen_through_the_others_at_once() {
    let cluster = Cluster::start(3).await;
    let ids = cluster.ids();
    for round in 0..10 {
        for through in &ids {
            let name = format!("by_{through}_{round}");
            cluster.client(*through).create(&name).await.unwrap();
            for reader in &ids {
                let seen = cluster.client(*reader).describe(&name).await;
                assert_eq!(seen.unwrap().collection_name, name, "written by {through}, read by {reader}");
            }
            if round % 2 == 1 {
                cluster.client(*through).remove(&name).await.unwrap();
                for reader in &ids {
                    let gone = cluster.client(*reader).describe(&name).await.unwrap_err();
                    assert!(gone.is_missing_collection(), "dropped by {through}, read by {reader}: {gone:?}");
                }
            }
        }
    }
    // The cleanup of dropped collections runs in the background, so the state may still change for a moment.
    soon("reads leave the state unchanged", async || {
        let before = cluster.hash().await;
        for reader in &ids {
            cluster.client(*reader).describe("by_1_0").await.unwrap();
        }
        (before == cluster.hash().await).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_loses_no_acknowledged_collection() {
    let mut cluster = Cluster::start(3).await;
    let nodes = cluster.ids();
    let writers = Writers::start(&cluster, &nodes, 2);
    for round in 1..=3 {
        let before = writers.count();
        soon("writers make progress", async || (writers.count() > before + 30).then_some(())).await;
        let leader = cluster.leader().await;
        cluster.node(leader).kill();
        let killed = Instant::now();
        let alive: Vec<u64> = nodes.iter().copied().filter(|id| *id != leader).collect();
        let first = eventually("a write is acknowledged after the leader died", FAILOVER_MAX, async || {
            writers.first_after(killed, &alive)
        });
        let took = first.await - killed;
        println!("fail-over {round}: node {leader} killed, next write acknowledged after {took:?}");
        cluster.node(leader).start();
        let back = Instant::now();
        soon("the old leader accepts writes again", async || writers.first_after(back, &[leader])).await;
    }
    let leader = cluster.leader().await;
    let errors = writers.errors(&nodes);
    let acknowledged = writers.finish().await;
    println!("{} collections acknowledged, {} calls refused, last leader {leader}", acknowledged.len(), errors.len());
    for id in nodes {
        assert_none_lost(&acknowledged, &cluster.client(id).names().await.unwrap(), id);
    }
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_of_the_survivors_wait_out_a_dead_leader() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let alive = cluster.followers().await;
    let writers = Writers::start(&cluster, &alive, 4);
    soon("writers make progress", async || (writers.count() > 30).then_some(())).await;
    cluster.node(leader).kill();
    let killed = Instant::now();
    for id in &alive {
        soon("both survivors accept writes", async || writers.first_after(killed, &[*id])).await;
    }
    assert_eq!(writers.errors(&alive), Vec::<String>::new(), "the servers wait and retry, not the callers");
    let acknowledged = writers.finish().await;
    for id in alive {
        assert_none_lost(&acknowledged, &cluster.client(id).names().await.unwrap(), id);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_killed_at_once_come_back_with_everything() {
    let mut cluster = Cluster::start(3).await;
    let nodes = cluster.ids();
    let mut acknowledged = Vec::new();
    for round in 0..2 {
        let writers = Writers::start(&cluster, &nodes, 2);
        soon("writers make progress", async || (writers.count() > 60).then_some(())).await;
        cluster.kill_all();
        let killed = Instant::now();
        // Names repeat from round to round, and a repeated create of the same collection succeeds.
        acknowledged = writers.finish().await;
        cluster.start_all();
        cluster.ready().await;
        println!("round {round}: all killed and ready again after {:?}", killed.elapsed());
        for id in &nodes {
            assert_none_lost(&acknowledged, &cluster.client(*id).names().await.unwrap(), *id);
        }
        cluster.hash().await;
    }
    cluster.client(1).create("after").await.unwrap();
    assert!(cluster.client(2).describe("after").await.is_ok());
    assert!(!acknowledged.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_catches_up() {
    let mut cluster = Cluster::start(3).await;
    let away = cluster.followers().await[0];
    cluster.node(away).kill();
    let killed = Instant::now();
    let alive = cluster.live_nodes();
    for number in 0..50 {
        cluster.client(alive[number % 2]).create(&format!("meanwhile_{number}")).await.unwrap();
    }
    // The leader must not reconnect to its dead peer in a tight loop and log every attempt.
    let log_lines = alive.iter().map(|id| cluster.log_of(*id).lines().count()).max().unwrap_or(0);
    let max_lines = 200.0 + killed.elapsed().as_secs_f64() * 100.0;
    assert!((log_lines as f64) < max_lines, "{log_lines} log lines");
    cluster.node(away).start();
    cluster.ready().await;
    let names = cluster.client(away).names().await.unwrap();
    assert_eq!(names.len(), 50);
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_that_lacks_a_founder_takes_collections() {
    let mut cluster = Cluster::prepare(3, Vec::new());
    cluster.node(1).start();
    cluster.node(2).start();
    cluster.ready().await;
    let mut request = new_collection("books");
    request.set_timeout(Duration::from_secs(20));
    let status = cluster.client(1).milvus.create_collection(request).await.unwrap().into_inner();
    assert_eq!((status.code, status.reason.as_str()), (0, ""));
}
