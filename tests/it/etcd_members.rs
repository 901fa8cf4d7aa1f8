//! Tests that Debian's etcdctl 3.4 can add, promote and remove the members of a running cluster through any node.

use serde_json::Value;

use crate::support::etcd::{EtcdClient, enabled};
use crate::support::{Cluster, Etcdctl, soon};

/// The number of keys written before the fourth node joins.
const KEYS: usize = 40;
const BAD_PROMOTION: &str = "can only promote a learner member which is in sync with leader";

/// Returns an etcdctl for one node.
fn etcdctl_for(cluster: &Cluster, id: u64) -> Etcdctl {
    Etcdctl { endpoints: vec![cluster.addrs(id).client] }
}

/// Starts three nodes with [`KEYS`] keys, one of them attached to a lease of 300 s, and a compacted history.
async fn start() -> Cluster {
    let cluster = Cluster::start_with(3, enabled()).await;
    for id in 1..=3 {
        EtcdClient::new(&cluster.addrs(id).client).wait_ready().await;
    }
    let client = EtcdClient::new(&cluster.addrs(1).client);
    let mut revision = 0;
    for number in 0..KEYS * 2 {
        let value = format!("value {number}");
        revision = client.put(&format!("kept/{:02}", number % KEYS), value, 0).await.unwrap();
    }
    etcdctl_for(&cluster, 2).lines(&["compaction", &(revision - 5).to_string()]).await;
    let granted = etcdctl_for(&cluster, 3).lines(&["lease", "grant", "300"]).await;
    let lease = granted[0].split_whitespace().nth(1).unwrap();
    etcdctl_for(&cluster, 1).lines(&["put", "leased", "x", "--lease", lease]).await;
    cluster
}

fn url(cluster: &Cluster, id: u64) -> String {
    format!("--peer-urls=http://{}", cluster.addrs(id).peer)
}

/// Returns `id voter` or `id learner` for each member, as any node lists them.
async fn members(etcdctl: &Etcdctl) -> Vec<String> {
    let list = etcdctl.json(&["member", "list"]).await;
    let role = |member: &Value| if member["isLearner"] == true { "learner" } else { "voter" };
    list["members"].as_array().unwrap().iter().map(|member| format!("{} {}", member["ID"], role(member))).collect()
}

/// Returns all keys with their revisions, versions and leases, as one node returns them.
async fn rows(etcdctl: &Etcdctl) -> Value {
    etcdctl.json(&["get", "", "--prefix"]).await["kvs"].clone()
}

async fn promote(etcdctl: &Etcdctl, id: &str) -> String {
    soon("the learner catches up and is promoted", async || {
        let output = etcdctl.run(&["member", "promote", id]).await;
        assert!(output.code == 0 || output.stderr.contains(BAD_PROMOTION), "{output:?}");
        (output.code == 0).then_some(output.stdout)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_adds_a_learner_promotes_it_makes_it_leader_and_removes_it() {
    let mut cluster = start().await;
    let before = rows(&etcdctl_for(&cluster, 1)).await;
    assert_eq!(before.as_array().unwrap().len(), KEYS + 1);
    let followers = cluster.followers().await;
    let etcdctl = etcdctl_for(&cluster, followers[0]);
    let other = etcdctl_for(&cluster, followers[1]);
    let to = url(&cluster, 4);
    let early = etcdctl.run(&["member", "add", "four", "--learner", &to]).await;
    assert!(early.code != 0 && early.stderr.contains("start the new node first"), "{early:?}");

    cluster.start_unlisted(4);
    let added = soon("the running node is added", async || {
        let output = etcdctl.run(&["member", "add", "four", "--learner", &to]).await;
        (output.code == 0).then_some(output.stdout)
    })
    .await;
    assert!(added.contains("Member") && added.contains("4 added to cluster"), "{added}");
    assert_eq!(members(&other).await, ["1 voter", "2 voter", "3 voter", "4 learner"]);
    let again = other.run(&["member", "add", "four", "--learner", &to]).await;
    assert!(again.code != 0 && again.stderr.contains("Peer URLs already exists"), "{again:?}");
    let promoted = promote(&other, "4").await;
    assert!(promoted.contains("4 promoted in cluster"), "{promoted}");
    assert_eq!(members(&etcdctl).await, ["1 voter", "2 voter", "3 voter", "4 voter"]);
    let twice = etcdctl.run(&["member", "promote", "4"]).await;
    assert!(twice.code != 0 && twice.stderr.contains("can only promote a learner member"), "{twice:?}");

    cluster.ready().await;
    let new = etcdctl_for(&cluster, 4);
    EtcdClient::new(&cluster.addrs(4).client).wait_ready().await;
    assert_eq!(rows(&new).await, before, "values, revisions, versions and leases");
    let all = Etcdctl { endpoints: (1..=4).map(|id| cluster.addrs(id).client).collect() };
    let hashes = all.json(&["endpoint", "hashkv"]).await;
    let hashes: Vec<&Value> = hashes.as_array().unwrap().iter().map(|node| &node["HashKV"]["hash"]).collect();
    assert!(hashes.len() == 4 && hashes.iter().all(|hash| *hash == hashes[0] && hash.is_number()), "{hashes:?}");
    cluster.hash().await;

    // The quorum is three of four voters, so it now depends on the new node's vote.
    cluster.node(followers[0]).kill();
    assert_eq!(new.lines(&["put", "with the new one", "x"]).await, ["OK"]);
    cluster.node(followers[0]).start();
    cluster.ready().await;
    let leader = cluster.leader().await;
    let moved = etcdctl_for(&cluster, leader).run(&["move-leader", "4"]).await.ok();
    assert!(moved.stdout.contains(&format!("Leadership transferred from {leader:x} to 4")), "{moved:?}");
    assert_eq!(cluster.leader().await, 4);
    let elsewhere = etcdctl_for(&cluster, leader).run(&["move-leader", "4"]).await;
    assert!(elsewhere.code != 0, "only the leader accepts the request: {elsewhere:?}");

    // The removed member is the leader.
    let removed = other.run(&["member", "remove", "4"]).await.ok();
    assert!(removed.stdout.contains("4 removed from cluster"), "{removed:?}");
    cluster.node(4).kill();
    cluster.ready().await;
    assert_eq!(members(&etcdctl).await, ["1 voter", "2 voter", "3 voter"]);
    let unknown = etcdctl.run(&["member", "remove", "4"]).await;
    assert!(unknown.code != 0 && unknown.stderr.contains("member not found"), "{unknown:?}");
    assert_eq!(other.lines(&["get", "with the new one", "--print-value-only"]).await, ["x"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_replaces_a_removed_voter_with_a_new_one() {
    let mut cluster = start().await;
    let before = rows(&etcdctl_for(&cluster, 1)).await;
    let lost = cluster.followers().await[0];
    cluster.node(lost).kill();
    let alive = cluster.live_nodes();
    let etcdctl = etcdctl_for(&cluster, alive[1]);
    etcdctl.run(&["member", "remove", &format!("{lost:x}")]).await.ok();
    cluster.start_unlisted(4);
    let to = url(&cluster, 4);
    soon("the new voter has joined and caught up", async || {
        let output = etcdctl.run(&["member", "add", "four", &to]).await;
        (output.code == 0).then_some(())
    })
    .await;
    let expected: Vec<String> = (1..=4).filter(|id| *id != lost).map(|id| format!("{id} voter")).collect();
    assert_eq!(members(&etcdctl).await, expected);
    cluster.ready().await;
    EtcdClient::new(&cluster.addrs(4).client).wait_ready().await;
    assert_eq!(rows(&etcdctl_for(&cluster, 4)).await, before);
    cluster.hash().await;
    // One of the old two is lost as well. The remaining nodes are still a majority.
    let second = cluster.live_nodes().into_iter().find(|id| *id != 4).unwrap();
    cluster.node(second).kill();
    cluster.ready().await;
    assert_eq!(etcdctl_for(&cluster, 4).lines(&["put", "later", "x"]).await, ["OK"]);
}
