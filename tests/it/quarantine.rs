//! A cluster is restored while the streaming nodes of the old one still run.

use std::time::Instant;

use tonic::Code;

use crate::support::etcd::{EtcdClient, enabled};
use crate::support::sim::Sim;
use crate::support::{Cluster, ctl, program, soon};

const TTL_S: u64 = 2;
/// Of a Woodpecker with another prefix.
const LOG_IDS: &str = "by-dev/wal/logidgen";
const KEYS: [&str; 3] = [
    "by-dev/meta/streamingnode-meta/wal/a/consume-checkpoint",
    "woodpecker/logs/a/segments/1",
    "by-dev/wal/logs/a/segments/1",
];

/// Returns the terms of the channels that the simulated nodes have open.
async fn terms(sim: &Sim) -> Vec<i64> {
    let nodes = sim.nodes().await.unwrap_or_default();
    nodes.iter().flat_map(|node| &node.channels).map(|channel| channel.term).collect()
}

async fn restore_in_place(cluster: &mut Cluster, file: &str) {
    cluster.kill_all();
    let at = cluster.at(1);
    let member = format!("--member=id=1,peer={},client={},internal={}", at.peer, at.client, at.internal);
    let data_dir = format!("--data-dir={}", cluster.node(1).data_dir().display());
    ctl::run(&[], &["--yes", "snapshot", "restore", file, "--node-id=1", &member, &data_dir]).await.ok();
}

/// Returns a restored cluster that has not started yet, and the streaming nodes of the old one.
async fn restored_beside_old_nodes(ttl_s: u64) -> (Cluster, Sim) {
    let mut cluster = Cluster::start_with(1, enabled()).await;
    let at = cluster.at(1);
    let endpoints = [format!("--endpoint={}", at.internal), format!("--etcd-endpoint={}", at.client)];
    let arguments = [["--register=etcd".into(), format!("--ttl={ttl_s}")], endpoints].concat();
    let sim = Sim::start(&program("roost-sim"), cluster.home(), &cluster.at(9).client, &arguments).unwrap();
    soon("all channels are open", async || (terms(&sim).await.len() == 16).then_some(())).await;
    let etcd = EtcdClient::new(&at.client);
    for key in KEYS {
        etcd.put(key, "of the backup", 0).await.unwrap();
    }
    etcd.put(LOG_IDS, "16", 0).await.unwrap();
    let file = cluster.home().join("backup.roost").display().to_string();
    cluster.ctl(&["snapshot", "save", &file]).await.ok();
    restore_in_place(&mut cluster, &file).await;
    (cluster, sim)
}

/// The sessions outlast the test, so that a slow machine cannot miss the quarantine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quarantine_is_a_problem() {
    let (mut cluster, _sim) = restored_beside_old_nodes(60).await;
    cluster.start_all();
    cluster.shows_problem("restore_unfinished").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_streaming_nodes_have_ended_before_their_keys_change_or_a_channel_is_assigned() {
    let (mut cluster, sim) = restored_beside_old_nodes(TTL_S).await;
    let etcd = EtcdClient::new(&cluster.at(1).client);
    let started = Instant::now();
    let may_have_ended = || started.elapsed().as_secs() >= 2 * TTL_S;
    cluster.start_all();
    soon("other keys are written", async || etcd.put("other/logs/a", "value", 0).await.ok()).await;
    soon("the quarantine ends", async || {
        let is_assigned = terms(&sim).await.iter().any(|term| *term > 1 << 20);
        assert!(!is_assigned || may_have_ended(), "a channel is assigned");
        for key in KEYS {
            match etcd.put(key, "of an old node", 0).await {
                Ok(_) => assert!(may_have_ended(), "{key} is written"),
                Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status}"),
            }
        }
        is_assigned.then_some(())
    })
    .await;
    etcd.put(KEYS[0], "of a new node", 0).await.unwrap();
    assert_ne!(etcd.get_prefix(LOG_IDS).await.unwrap()[0].value, b"16", "the ids of later logs are skipped");
}
