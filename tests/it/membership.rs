//! `roostctl` adds, promotes, removes and replaces members while clients write. Leadership moves on request, and when
//! the leader stops gracefully.

use std::process::Stdio;
use std::time::{Duration, Instant};

use roost::pb::etcd::api::MemberRemoveRequest;
use roost::pb::etcd::api::cluster_client::ClusterClient;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tonic::Code;

use crate::support::client::channel;
use crate::support::etcd::{EtcdClient, enabled};
use crate::support::writers::Writers;
use crate::support::{Cluster, ctl, soon};

/// Returns the arguments for the listeners of a node.
fn address(cluster: &Cluster, id: u64) -> Vec<String> {
    let at = cluster.addrs(id);
    [("--peer", at.peer), ("--client", at.client), ("--internal", at.internal)]
        .into_iter()
        .flat_map(|(flag, address)| [flag.to_owned(), address])
        .collect()
}

fn with_address<'a>(words: &[&'a str], address: &'a [String]) -> Vec<&'a str> {
    words.iter().copied().chain(address.iter().map(String::as_str)).collect()
}

/// Returns `id role` for each member.
fn roles(list: &Value) -> Vec<String> {
    let members = list["members"].as_array().unwrap().iter();
    members.map(|member| format!("{} {}", member["id"], member["role"].as_str().unwrap())).collect()
}

async fn members(cluster: &Cluster) -> Vec<String> {
    roles(&cluster.ctl(&["-o", "json", "member", "list"]).await.json())
}

async fn promote(cluster: &Cluster, id: u64) {
    let id = id.to_string();
    soon("the learner catches up and becomes a voter", async || {
        let output = cluster.ctl(&["-o", "json", "member", "promote", &id]).await;
        assert!(output.code == 0 || output.code == 1, "{output:?}");
        (output.code == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fourth_node_is_added_promoted_and_removed() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..20 {
        cluster.client(1).create(&format!("before_{number}")).await.unwrap();
    }
    cluster.start_unlisted(4);
    let to = address(&cluster, 4);
    let added = cluster.ctl(&with_address(&["-o", "json", "member", "add", "4"], &to)).await.json();
    assert_eq!(roles(&added), ["1 voter", "2 voter", "3 voter", "4 learner"]);
    let again = cluster.ctl(&with_address(&["-o", "json", "member", "add", "4"], &to)).await.json();
    assert_eq!(roles(&again), roles(&added), "repeating the command changes nothing");
    promote(&cluster, 4).await;
    cluster.ready().await;
    assert_eq!(members(&cluster).await, ["1 voter", "2 voter", "3 voter", "4 voter"]);
    cluster.client(4).create("through_4").await.unwrap();
    assert_eq!(cluster.client(4).names().await.unwrap().len(), 21);
    cluster.hash().await;

    cluster.ctl(&["member", "remove", "4"]).await.fails_with(5, "--yes");
    let removed = cluster.ctl(&["-o", "json", "--yes", "member", "remove", "4"]).await.json();
    assert_eq!(roles(&removed), ["1 voter", "2 voter", "3 voter"]);
    soon("the removed node does not list itself as a member", async || {
        let output = ctl::run(&[cluster.addrs(4).internal], &["member", "list"]).await;
        (output.code == 1 && output.stderr.contains("was removed from this cluster")).then_some(())
    })
    .await;
    cluster.node(4).kill();
    cluster.ready().await;
    assert_eq!(cluster.client(1).names().await.unwrap().len(), 21);
    let twice = cluster.ctl(&with_address(&["member", "add", "4"], &to)).await;
    assert_eq!(twice.code, 1, "{twice:?}");
    assert!(twice.stderr.contains("never reused"), "{twice:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_can_be_removed_and_unknown_members_cannot() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let id = leader.to_string();
    cluster.ctl(&["--yes", "member", "remove", &id]).await.ok();
    cluster.node(leader).kill();
    assert!(!members(&cluster).await.iter().any(|member| member.starts_with(&id)));
    cluster.ready().await;
    let alive = cluster.live_nodes();
    cluster.client(alive[0]).create("with_two").await.unwrap();
    cluster.ctl(&["--yes", "member", "remove", "9"]).await.fails_with(1, "9");
    cluster.ctl(&["member", "promote", "9"]).await.fails_with(1, "9");
    cluster.ctl(&["leader", "transfer", "9"]).await.fails_with(1, "9");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_removes_the_majority_that_is_left() {
    let mut cluster = Cluster::start_with(3, enabled()).await;
    let leader = cluster.leader().await;
    let followers = cluster.followers().await;
    cluster.node(followers[0]).kill();
    let healthy = followers[1];
    cluster.ctl(&["--yes", "member", "remove", &healthy.to_string()]).await.fails_with(1, "without a majority");
    let mut etcd = ClusterClient::new(channel(&cluster.addrs(leader).client));
    let error = etcd.member_remove(MemberRemoveRequest { id: healthy }).await.unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::Unavailable, "etcdserver: unhealthy cluster"));
    cluster.client(leader).create("still_written").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_member_is_replaced_while_clients_write() {
    let mut cluster = Cluster::start(3).await;
    let lost = cluster.followers().await[0];
    let nodes: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != lost).collect();
    let writers = Writers::start(&cluster, &nodes, 2);
    soon("writers make progress", async || (writers.count() > 30).then_some(())).await;
    cluster.node(lost).kill();

    // The new node is not running yet, so the command waits, and is then interrupted.
    let old = lost.to_string();
    let to = address(&cluster, 4);
    let words = with_address(&["--yes", "-o", "json", "member", "replace", &old, "4"], &to);
    let mut first =
        ctl::command(&cluster.endpoints(), &words).stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut stderr = BufReader::new(first.stderr.take().unwrap()).lines();
    while let Some(line) = stderr.next_line().await.unwrap() {
        if line.contains("waiting for node 4") {
            break;
        }
    }
    first.kill().await.unwrap();
    let learner = "4 learner".to_owned();
    soon("node 4 is a learner", async || members(&cluster).await.contains(&learner).then_some(())).await;
    // A node that has never responded does not count as caught up, however short the Raft log is.
    cluster.ctl(&["member", "promote", "4"]).await.fails_with(1, "has not answered");

    cluster.start_unlisted(4);
    let done = cluster.ctl(&words).await.json();
    let mut expected: Vec<String> = nodes.iter().map(|id| format!("{id} voter")).collect();
    expected.push("4 voter".to_owned());
    assert_eq!(roles(&done), expected);
    let again = cluster.ctl(&words).await.json();
    assert_eq!(roles(&again), expected, "repeating a finished replacement changes nothing");
    cluster.ready().await;
    assert_eq!(writers.errors(&nodes), Vec::<String>::new());
    let acknowledged = writers.finish().await;
    let names = cluster.client(4).names().await.unwrap();
    assert!(acknowledged.iter().all(|name| names.contains(name)));
    cluster.hash().await;

    // The vote of the new member counts: when one of the two old members is down, there is still a majority.
    cluster.node(nodes[0]).kill();
    cluster.ready().await;
    cluster.client(4).create("with_the_new_one").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_that_returns_does_not_disturb_the_cluster() {
    let mut cluster = Cluster::start(3).await;
    let gone = cluster.followers().await[0];
    cluster.node(gone).kill();
    cluster.ctl(&["--yes", "member", "remove", &gone.to_string()]).await.ok();
    let alive = cluster.live_nodes();
    let writers = Writers::start(&cluster, &alive, 1);
    soon("writers make progress", async || (writers.count() > 10).then_some(())).await;
    let before = cluster.leader_of(alive[0]).await.unwrap();
    cluster.node(gone).start();
    // The time is long enough for many election attempts.
    let until = Instant::now() + Duration::from_secs(4);
    let written = writers.count();
    soon("time passes", async || (Instant::now() > until).then_some(())).await;
    assert_eq!(cluster.leader_of(alive[0]).await, Some(before), "neither term nor leader changed");
    assert!(writers.count() > written + 10);
    assert_eq!(writers.errors(&alive), Vec::<String>::new());
    writers.finish().await;
    let log = cluster.node(gone).log();
    assert!(
        log.contains("no longer a member") || log.contains("removed"),
        "the log states why the node is alone:\n{log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_catches_up_by_a_snapshot() {
    // The smallest allowed values. The Raft log is purged in steps of a megabyte.
    let small = |key| (key, (64 << 10).to_string());
    let mut settings = enabled();
    settings.extend([small("ROOST_RAFT_SNAPSHOT_LOG_BYTES"), small("ROOST_RAFT_KEEP_LOG_BYTES")]);
    let mut cluster = Cluster::start_with(3, settings).await;
    for number in 0..20 {
        cluster.client(1).create(&format!("old_{number}")).await.unwrap();
    }
    let leader = cluster.leader().await;
    let client = EtcdClient::new(&cluster.addrs(leader).client);
    soon("the leader has purged the beginning of its log", async || {
        // The write is rejected while the leader is busy.
        let _ = client.put("large", vec![b'x'; 256 << 10], 0).await;
        let endpoint = [cluster.addrs(leader).internal];
        let status = ctl::run(&endpoint, &["-o", "json", "snapshot", "status"]).await.json();
        (status["first_log_index"].as_u64().unwrap() > 1).then_some(())
    })
    .await;
    cluster.start_unlisted(4);
    let to = address(&cluster, 4);
    cluster.ctl(&with_address(&["member", "add", "4"], &to)).await.ok();
    promote(&cluster, 4).await;
    cluster.ready().await;
    let endpoint = [cluster.addrs(4).internal];
    let status = ctl::run(&endpoint, &["-o", "json", "snapshot", "status"]).await.json();
    assert!(status["first_log_index"].as_u64().unwrap() > 1, "the node never had the beginning of the log: {status}");
    assert_eq!(cluster.client(4).names().await.unwrap().len(), 20);
    cluster.hash().await;
    // The received state survives a restart.
    cluster.restart(4);
    cluster.ready().await;
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_on_request() {
    let mut cluster = Cluster::start(3).await;
    let nodes = cluster.ids();
    let writers = Writers::start(&cluster, &nodes, 1);
    soon("writers make progress", async || (writers.count() > 10).then_some(())).await;
    for _ in 0..2 {
        for to in &nodes {
            let from = cluster.leader().await;
            let moved = cluster.ctl(&["-o", "json", "leader", "transfer", &to.to_string()]).await.json();
            assert_eq!((moved["from"].as_u64(), moved["to"].as_u64()), (Some(from), Some(*to)), "{moved}");
            assert_eq!(cluster.leader().await, *to);
            println!("transfer {from} -> {to}: {} ms", moved["took_ms"]);
        }
    }
    let from = cluster.leader().await;
    let moved = cluster.ctl(&["-o", "json", "leader", "transfer"]).await.json();
    assert_ne!(moved["to"].as_u64(), Some(from), "the leader chooses another");
    assert_eq!(writers.errors(&nodes), Vec::<String>::new());
    writers.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_do_not_notice_a_leader_that_stops_gracefully() {
    let mut cluster = Cluster::start(3).await;
    for _ in 0..2 {
        let leader = cluster.leader().await;
        let others = cluster.followers().await;
        let writers = Writers::start(&cluster, &others, 2);
        soon("writers make progress", async || (writers.count() > 10).then_some(())).await;
        let requested_at = Instant::now();
        cluster.stop(leader).await;
        println!("node {leader} stopped after {:?}", requested_at.elapsed());
        let stopped = Instant::now();
        soon("the other nodes accept writes", async || writers.first_after(stopped, &others)).await;
        assert_eq!(writers.errors(&others), Vec::<String>::new());
        writers.finish().await;
        cluster.node(leader).start();
        cluster.ready().await;
    }
    cluster.hash().await;
}

/// The log of an older release may have entries that the current build cannot replay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_gets_a_snapshot_instead_of_a_released_log() {
    for released in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../released")).unwrap() {
        let archive = released.unwrap().path().join("data.tar.xz");
        let mut cluster = Cluster::prepare(3, enabled());
        for id in cluster.ids() {
            let mut tar = std::process::Command::new("tar");
            tar.arg("-xf").arg(&archive).arg("-C").arg(&cluster.node(id).home).arg("--strip-components=1");
            assert!(tar.arg(format!("node{id}/data")).status().unwrap().success());
        }
        cluster.start_all();
        cluster.ready().await;
        cluster.start_unlisted(4);
        let to = address(&cluster, 4);
        // The members are still moving to this test's addresses.
        soon("the node is added", async || {
            (cluster.ctl(&with_address(&["member", "add", "4"], &to)).await.code == 0).then_some(())
        })
        .await;
        promote(&cluster, 4).await;
        cluster.ready().await;
        let status = ctl::run(&[cluster.addrs(4).internal], &["-o", "json", "snapshot", "status"]).await.json();
        assert!(status["first_log_index"].as_u64().unwrap() > 1, "{archive:?} was replayed: {status}");
        soon("all members have moved", async || {
            (cluster.ctl(&["state", "hash", "--all"]).await.code == 0).then_some(())
        })
        .await;
        cluster.hash().await;
    }
}
