//! Tests that nodes keep their sessions, channels and segments across the cut of a live move.
//!
//! A first Roost stands in for Milvus' coordinator until the collection is loaded, and a second one for its etcd.

use std::collections::BTreeSet;

use roost::pb::sim::{Knobs, Node};

use super::leader::Leader;
use super::life::{NAME, TestEnv};
use super::loaded::{loaded_segments, wait_for_indexes};
use crate::support::config::slow_elections;
use crate::support::etcd::enabled;
use crate::support::forwarder::Forwarder;
use crate::support::old_milvus::{EtcdEndpoints, Mixcoord, NodeSessions};
use crate::support::ports::Addresses;
use crate::support::sim::Sim;
use crate::support::{Cluster, program, soon};

/// The addresses at which the nodes find one port of each Roost node, in whichever cluster.
struct Route {
    forwarders: [Forwarder; 3],
    port: fn(Addresses) -> String,
}

impl Route {
    fn new(port: fn(Addresses) -> String) -> Self {
        Route { forwarders: [(); 3].map(|()| Forwarder::listen().unwrap()), port }
    }

    fn addresses(&self) -> Vec<String> {
        self.forwarders.iter().map(|forwarder| forwarder.address().to_string()).collect()
    }

    fn lead_to(&mut self, cluster: &Cluster) {
        for (forwarder, id) in self.forwarders.iter_mut().zip(cluster.ids().into_iter().cycle()) {
            forwarder.forward(&(self.port)(cluster.addrs(id))).unwrap();
        }
    }

    async fn close(&mut self) {
        for forwarder in &mut self.forwarders {
            forwarder.kill().await;
        }
    }
}

fn etcd_of(cluster: &Cluster) -> EtcdEndpoints {
    EtcdEndpoints::new(vec![cluster.addrs(1).client], None)
}

/// Returns each loaded segment with the version of its load.
async fn loads(env: &TestEnv) -> BTreeSet<(i64, i64)> {
    loaded_segments(env).await.unwrap().iter().map(|segment| (segment.id, segment.version)).collect()
}

/// Returns what changes when a node ends, or a channel moves.
async fn owners(sim: &Sim) -> Vec<Node> {
    let nodes = sim.nodes().await.unwrap().into_iter();
    nodes
        .map(|Node { server_id, channels, exits, .. }| Node { server_id, channels, exits, ..Node::default() })
        .collect()
}

async fn set_unreachable(sim: &Sim, unreachable: bool) {
    for node in sim.nodes().await.unwrap() {
        sim.set_knobs(node.number, Knobs { unreachable, ..Knobs::default() }).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_keep_their_channels_and_segments_across_the_cut() {
    let store = tempfile::tempdir().unwrap();
    let root = store.path().display().to_string();
    let local =
        vec![("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()), ("ROOST_OBJECT_STORAGE_ROOT_PATH", root.clone())];
    let settings = [enabled(), slow_elections(), local].concat();
    let only_etcd = [enabled(), vec![("ROOST_ETCD_ROOT_PATH", "unused".to_owned())]].concat();
    let (mut first, old_etcd, mut roost) = tokio::join!(
        Cluster::start_with(1, settings.clone()),
        Cluster::start_with(1, only_etcd),
        Cluster::start_with(3, settings)
    );
    let mut etcd = Route::new(|addresses| addresses.client);
    let mut coordinator = Route::new(|addresses| addresses.internal);
    etcd.lead_to(&first);
    coordinator.lead_to(&first);
    let fixed = "--nodes=2 --query-nodes=2 --data-nodes=1 --register=etcd --ttl=15 --unfenced --milvus-version=2.6.20";
    let mut flags = Vec::from_iter(fixed.split(' ').map(str::to_owned));
    flags.extend([format!("--store={root}"), format!("--store-root={root}")]);
    flags.extend(etcd.addresses().iter().map(|address| format!("--etcd-endpoint={address}")));
    flags.extend(coordinator.addresses().iter().map(|address| format!("--endpoint={address}")));
    let sim = Sim::start(&program("roost-sim"), roost.home(), &roost.addrs(9).client, &flags).unwrap();
    soon("both streaming nodes have their channels", async || {
        (sim.nodes().await.ok()?.iter().filter(|node| node.channels.len() == 8).count() == 2).then_some(())
    })
    .await;
    first.client(1).create(NAME).await.unwrap();
    let described = first.client(1).describe(NAME).await.unwrap();
    let mut env = TestEnv {
        leader: Leader::connect(&mut first).await,
        cluster: first,
        sim,
        store,
        collection_id: described.collection_id,
        schema: described.schema.unwrap(),
        keys: BTreeSet::new(),
        unknown: BTreeSet::new(),
    };
    env.create_index().await;
    env.insert(0..2400, 0).await;
    env.flush().await;
    env.wait_indexed(2400).await;
    env.load().await;
    wait_for_indexes(&env, &["IVF_FLAT"]).await;
    env.insert(2400..2500, 0).await;
    env.delete(0..50).await;
    env.check_rows("before the move").await;
    env.cluster.wait_for_broadcasts().await;

    // From here on, the nodes belong to a Milvus whose etcd has the export.
    let loaded = loads(&env).await;
    let before = owners(&env.sim).await;
    set_unreachable(&env.sim, true).await;
    etcd.close().await;
    coordinator.close().await;
    let sessions = NodeSessions::take(&etcd_of(&env.cluster)).await;
    let address = old_etcd.addrs(1).client;
    env.cluster.ctl(&["--yes", "export", "milvus", "--etcd", &address]).await.ok();
    env.leader = Leader::connect(&mut roost).await;
    drop(std::mem::replace(&mut env.cluster, roost));
    set_unreachable(&env.sim, false).await;
    assert_eq!(sessions.install(&etcd_of(&old_etcd), &env.sim.nodes().await.unwrap()).await, [0; 0]);

    env.cluster.ctl(&["migrate", "start", "--etcd", &address]).await.ok();
    etcd.lead_to(&env.cluster);
    let mixcoord = Mixcoord::start(&EtcdEndpoints::new(etcd.addresses(), None), "2.6.20");
    env.cluster.ctl(&["--yes", "migrate", "cutover", "--limit", "15s", "--wait-timeout", "60s"]).await.ok();
    coordinator.lead_to(&env.cluster);
    drop(old_etcd);
    env.check_rows("after the cut").await;
    env.insert(2500..2600, 0).await;
    env.delete(2450..2550).await;
    env.check_rows("written after the cut").await;
    env.flush().await;
    env.wait_loaded().await;
    soon("the flushed rows are loaded too", async || (!loads(&env).await.is_subset(&loaded)).then_some(())).await;
    env.check_rows("flushed after the cut").await;
    let still_loaded = loads(&env).await;
    assert!(still_loaded.is_superset(&loaded), "{loaded:?} have become {still_loaded:?}");
    assert_eq!(owners(&env.sim).await, before);
    assert_eq!(mixcoord.state().activations, 1);
    env.finish().await;
}
