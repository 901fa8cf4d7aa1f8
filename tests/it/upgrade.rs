//! Tests rolling upgrades of clusters from older versions, under load.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use crate::support::etcd::{EtcdClient, enabled};
use crate::support::writers::Writers;
use crate::support::{Cluster, soon};

/// The last apply version without workers, pchannels and broadcasts.
const OLD_VERSION: u64 = 5;
/// Makes a node announce this version to its cluster, like a binary of that version.
const OFFER_OLD_VERSION: (&str, &str) = ("ROOST_OFFER_APPLY_VERSION", "5");

async fn json(cluster: &Cluster, args: &[&str]) -> Option<Value> {
    let args: Vec<&str> = ["-o", "json"].iter().chain(args).copied().collect();
    serde_json::from_str(&cluster.ctl(&args).await.stdout).ok()
}

/// Returns the apply version in force, if all running nodes agree on it, and the version that each node supports.
async fn versions(cluster: &Cluster) -> Option<(u64, Vec<u64>)> {
    let status = json(cluster, &["cluster", "status"]).await?;
    let nodes: Vec<&Value> = status["nodes"].as_array()?.iter().map(|node| &node["status"]).collect();
    let field = |name: &str| nodes.iter().map(|node| node[name].as_u64()).collect::<Option<Vec<u64>>>();
    let in_force = field("apply_version")?;
    let supported = field("apply_version_supported")?;
    in_force.iter().all(|version| *version == in_force[0]).then(|| (in_force[0], supported))
}

/// Returns the numbers of workers, pchannels and broadcasts in the tables. Finished broadcasts count too.
async fn rows(cluster: &Cluster) -> Option<[u64; 3]> {
    let nodes = json(cluster, &["node", "list"]).await?;
    let channels = json(cluster, &["channel", "list"]).await?;
    let broadcasts = json(cluster, &["broadcast", "list"]).await?;
    let broadcasts = broadcasts["pending"].as_u64()? + broadcasts["tombstones"].as_u64()?;
    Some([nodes["nodes"].as_array()?.len() as u64, channels["channels"].as_array()?.len() as u64, broadcasts])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_appear_when_the_last_node_is_upgraded_and_nothing_is_lost() {
    let mut settings = enabled();
    settings.push((OFFER_OLD_VERSION.0, OFFER_OLD_VERSION.1.to_owned()));
    settings.push(("ROOST_STREAMING_BALANCER_CHECK_INTERVAL_MS", "300".into()));
    settings.push(("ROOST_STREAMING_BALANCER_MIN_INTERVAL_MS", "0".into()));
    let mut cluster = Cluster::start_with(3, settings).await;
    soon("the old version is in force", async || {
        (versions(&cluster).await? == (OLD_VERSION, vec![OLD_VERSION; 3])).then_some(())
    })
    .await;
    // Nodes with odd numbers register through Roost's API. Nodes with even numbers register through the etcd API, which
    // an old cluster has too.
    let sim = cluster.start_sim(9, &["--nodes=2", "--ttl=5", "--register=both"]);
    let etcd = EtcdClient::new(&cluster.addrs(1).client);
    soon("a node has written its session key", async || {
        let keys = etcd.get_prefix("by-dev/meta/session/streamingnode-").await.ok()?;
        (keys.len() == 1).then_some(())
    })
    .await;
    cluster.client(1).create("before").await.unwrap();

    let ids = cluster.ids();
    for (upgraded, id) in ids.iter().enumerate() {
        assert_eq!(rows(&cluster).await, Some([0; 3]), "{upgraded} of 3 nodes are upgraded");
        cluster.client(*id).create(&format!("meanwhile{upgraded}")).await.unwrap();
        cluster.stop(*id).await;
        cluster.node(*id).settings.retain(|(name, _)| *name != OFFER_OLD_VERSION.0);
        cluster.node(*id).start();
        cluster.ready().await;
        let known = soon("the node has announced its version", async || {
            let (in_force, supported) = versions(&cluster).await?;
            let newer = supported.iter().filter(|version| **version > OLD_VERSION).count();
            (newer == upgraded + 1 && (newer == 3 || in_force == OLD_VERSION)).then_some(supported)
        })
        .await;
        assert!(known.iter().all(|version| *version >= OLD_VERSION), "{known:?}");
    }
    soon("the new version is in force", async || {
        let (in_force, supported) = versions(&cluster).await?;
        (in_force > OLD_VERSION && supported.iter().all(|version| *version == in_force)).then_some(())
    })
    .await;
    // A session key written under the old version is adopted, and the waiting node registers.
    soon("both have channels", async || {
        let nodes = sim.nodes().await.ok()?;
        let counts: Vec<usize> = nodes.iter().map(|node| node.channels.len()).collect();
        let [workers, channels, _] = rows(&cluster).await?;
        // The node that registered through the etcd API is a query node too.
        ((workers, channels, counts) == (3, 16, vec![8, 8])).then_some(())
    })
    .await;
    cluster.client(1).create("after").await.unwrap();
    soon("the new collection is broadcast to the nodes", async || (rows(&cluster).await?[2] == 5).then_some(())).await;
    for id in ids {
        let names = cluster.client(id).names().await.unwrap();
        assert_eq!(names, ["after", "before", "meanwhile0", "meanwhile1", "meanwhile2"]);
    }
    assert_eq!(sim.violations().await.unwrap(), [""; 0]);
    assert_eq!(sim.wals().await.unwrap().violations, [""; 0]);
    cluster.hash().await;

    // A downgrade is impossible, because an old binary cannot apply the new Raft log entries.
    cluster.stop(3).await;
    cluster.node(3).settings.push((OFFER_OLD_VERSION.0, OFFER_OLD_VERSION.1.to_owned()));
    cluster.node(3).start();
    let ended = cluster.node(3).wait_exit(Duration::from_secs(30));
    assert!(!ended.success(), "{ended:?}");
    assert!(cluster.log_of(3).contains("upgrade this node"), "{}", cluster.log_of(3));
}

/// The latest apply version of the previous release.
const PREVIOUS_VERSION: u64 = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_can_be_downgraded_while_one_node_holds_the_version() {
    let held = ("ROOST_RAFT_APPLY_VERSION_MAX", PREVIOUS_VERSION.to_string());
    let mut cluster = Cluster::prepare(3, enabled());
    cluster.node(2).settings.push(held.clone());
    cluster.start_all();
    cluster.ready().await;
    let held_back = async |cluster: &Cluster| {
        let (in_force, supported) = versions(cluster).await?;
        (in_force == PREVIOUS_VERSION && supported.iter().all(|version| *version > PREVIOUS_VERSION)).then_some(())
    };
    soon("the new binaries apply the old version", async || held_back(&cluster).await).await;
    cluster.client(1).create("kept").await.unwrap();
    for id in cluster.ids() {
        cluster.stop(id).await;
        cluster.node(id).settings.retain(|(name, _)| *name != held.0);
        cluster.node(id).settings.push((OFFER_OLD_VERSION.0, PREVIOUS_VERSION.to_string()));
        cluster.node(id).start();
        cluster.ready().await;
        assert_eq!(cluster.client(id).names().await.unwrap(), ["kept"]);
    }
    for id in cluster.ids() {
        cluster.stop(id).await;
        cluster.node(id).settings.retain(|(name, _)| *name != OFFER_OLD_VERSION.0);
        cluster.node(id).start();
        cluster.ready().await;
    }
    let risen = async || versions(&cluster).await.filter(|(in_force, _)| *in_force > PREVIOUS_VERSION);
    soon("the version rises when no node holds it", risen).await;
}

/// A directory with the binaries of a released build, which are not in the repository.
const RELEASED_DIR_VAR: &str = "ROOST_RELEASED_PROGRAMS";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs released binaries: scripts/test --long builds them"]
async fn released_nodes_are_upgraded_and_downgraded_under_load() {
    let released = PathBuf::from(std::env::var_os(RELEASED_DIR_VAR).expect("a directory with a released roostd"));
    let mut cluster = Cluster::prepare(3, enabled());
    let ids = cluster.ids();
    let old = released.join("roostd");
    let current = cluster.node(1).program.clone();
    for id in &ids {
        cluster.node(*id).program = old.clone();
    }
    cluster.start_all();
    cluster.ready().await;
    let before = soon("the released version is in force", async || {
        let (in_force, supported) = versions(&cluster).await?;
        supported.iter().all(|version| *version == in_force).then_some(in_force)
    })
    .await;
    let held = ("ROOST_RAFT_APPLY_VERSION_MAX", before.to_string());
    let writers = Writers::start(&cluster, &ids, 2);
    // Halfway through, all nodes run the new binary. They can still be downgraded, because node 1 pins the apply
    // version until the last step.
    let upgrades =
        [(1, &current, true), (1, &old, false), (1, &current, true), (2, &current, false), (3, &current, false)];
    let back = [(3, &old, false), (2, &old, false), (2, &current, false), (3, &current, false), (1, &current, false)];
    for (id, program, holds) in upgrades.into_iter().chain(back) {
        let written = writers.count();
        soon("writers make progress", async || (writers.count() > written + 20).then_some(())).await;
        cluster.stop(id).await;
        cluster.node(id).settings.retain(|(name, _)| *name != held.0);
        if holds {
            cluster.node(id).settings.push(held.clone());
        }
        cluster.node(id).program = program.clone();
        cluster.node(id).start();
        cluster.ready().await;
        // Every node leads once, so the leadership passes between the two versions in both directions.
        let first = cluster.leader().await;
        for step in 0..3 {
            cluster.transfer_to((first + step) % 3 + 1).await;
            let written = writers.count();
            soon("the new leader writes", async || (writers.count() > written + 6).then_some(())).await;
        }
        cluster.hash().await;
    }
    let acknowledged = writers.finish().await;
    soon("the new version is in force", async || {
        let (in_force, supported) = versions(&cluster).await?;
        (in_force > before && supported.iter().all(|version| *version == in_force)).then_some(())
    })
    .await;
    for id in ids {
        let names = cluster.client(id).names().await.unwrap();
        assert!(acknowledged.iter().all(|name| names.contains(name)), "node {id}");
    }
    cluster.hash().await;
}
