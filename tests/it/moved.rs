//! Tests members whose configured addresses change, and members that keep running after their removal.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use crate::http::get;
use crate::support::ports::Addresses;
use crate::support::{Cluster, ctl, soon};

/// Rewrites a node's configuration. For each `(id, to)` in `moved`, the addresses of `id` become those of `to`.
fn readdress(cluster: &mut Cluster, node: u64, moved: &[(u64, u64)]) {
    let file = cluster.node(node).home.join("roost.yaml");
    let pairs = moved
        .iter()
        .flat_map(|(id, to)| listeners(&cluster.addrs(*id)).into_iter().zip(listeners(&cluster.addrs(*to))));
    let new: BTreeMap<String, String> = pairs.collect();
    let text = fs::read_to_string(&file).unwrap();
    let parts: Vec<&str> = text.split('"').map(|part| new.get(part).map_or(part, String::as_str)).collect();
    fs::write(file, parts.join("\"")).unwrap();
}

fn listeners(at: &Addresses) -> [String; 4] {
    [&at.client, &at.internal, &at.peer, &at.http].map(String::clone)
}

/// The client addresses of all members, as the node at this internal address knows them.
async fn client_addresses(internal: &str) -> Vec<String> {
    let output = ctl::run(&[internal.to_owned()], &["-o", "json", "--timeout", "2s", "member", "list"]).await;
    let list: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
    let members = list["members"].as_array().cloned().unwrap_or_default();
    members.iter().map(|member| member["address"]["client"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_moved_is_known_at_its_new_addresses() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.followers().await[0];
    cluster.stop(follower).await;
    readdress(&mut cluster, follower, &[(follower, 7)]);
    cluster.node(follower).start();
    let expected: Vec<String> = (1..=3).map(|id| cluster.addrs(if id == follower { 7 } else { id }).client).collect();
    for id in (1..=3).filter(|id| *id != follower).chain([7]) {
        let at = cluster.addrs(id).internal;
        soon("every node knows it", async || (client_addresses(&at).await == expected).then_some(())).await;
    }
    soon("it serves", async || (get(&cluster.addrs(7).http, "/readyz").await.0 == 200).then_some(())).await;
    assert!(cluster.log_of(follower).contains("this node has moved"), "it says so");
    // Its vote counts at the new address.
    let other = (1..=3).find(|id| *id != follower).unwrap();
    cluster.node(other).kill();
    let left = (1..=3).find(|id| ![follower, other].contains(id)).unwrap();
    soon("two of three serve", async || cluster.client(left).create("with_two").await.ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_members_all_moved_finds_itself() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(1).create("kept").await.unwrap();
    cluster.kill_all();
    let moved = [(1, 4), (2, 5), (3, 6)];
    for (id, _) in moved {
        readdress(&mut cluster, id, &moved);
    }
    cluster.node(1).start();
    cluster.node(2).start();
    let expected: Vec<String> = (4..=6).map(|unused| cluster.addrs(unused).client).collect();
    // The leader no longer tries to reach the last node, which knows only the old addresses of the others.
    let first = cluster.addrs(4).internal;
    soon("two have moved", async || client_addresses(&first).await.starts_with(&expected[..2]).then_some(())).await;
    cluster.node(3).start();
    for (_, unused) in moved {
        let at = cluster.addrs(unused);
        soon("it is ready", async || (get(&at.http, "/readyz").await.0 == 200).then_some(())).await;
        soon("it knows all", async || (client_addresses(&at.internal).await == expected).then_some(())).await;
        assert_eq!(cluster.client(unused).names().await.unwrap(), ["kept"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_moves_while_another_fails_makes_a_majority() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(2).await;
    soon("node 2 is behind", async || cluster.client(1).create("kept").await.ok()).await;
    cluster.node(3).kill();
    cluster.restart(1);
    readdress(&mut cluster, 2, &[(2, 7)]);
    cluster.node(2).start();
    assert_eq!(soon("two of three serve", async || cluster.client(7).names().await.ok()).await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_may_take_each_others_addresses() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill_all();
    let moved = [(1, 2), (2, 3), (3, 1)];
    for (id, _) in moved {
        readdress(&mut cluster, id, &moved);
    }
    cluster.start_all();
    let expected = moved.map(|(_, to)| cluster.addrs(to).client);
    for (_, to) in moved {
        soon("it knows all", async || (client_addresses(&cluster.addrs(to).internal).await == expected).then_some(()))
            .await;
        soon("it serves", async || cluster.client(to).create(&format!("at_{to}")).await.ok()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_at_which_another_node_answers_is_not_taken() {
    let mut cluster = Cluster::start(3).await;
    let followers = cluster.followers().await;
    let moving = followers[0];
    let other = followers[1];
    cluster.stop(moving).await;
    // Simulate a typo that makes the node advertise another member's address.
    let variable = ("ROOST_ADVERTISE_INTERNAL", cluster.addrs(other).internal);
    cluster.node(moving).settings.push(variable);
    cluster.node(moving).start();
    let error = format!("node {other} answers there");
    soon("it says why", async || cluster.log_of(moving).contains(&error).then_some(())).await;
    let expected: Vec<String> = (1..=3).map(|id| cluster.addrs(id).client).collect();
    assert_eq!(client_addresses(&cluster.addrs(other).internal).await, expected);
    assert_eq!(cluster.log_of(moving).matches(&error).count(), 1, "once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_says_so_and_is_not_ready() {
    let mut cluster = Cluster::start(3).await;
    let removed = cluster.followers().await[0];
    cluster.stop(removed).await;
    cluster.ctl(&["--yes", "member", "remove", &removed.to_string()]).await.ok();
    cluster.node(removed).start();
    let at = cluster.addrs(removed);
    let reason = format!("node {removed} was removed from this cluster at 20");
    soon("it is not ready", async || {
        let (code, reasons) = get(&at.http, "/readyz").await;
        (code == 503 && reasons.contains(&reason)).then_some(())
    })
    .await;
    let run_ctl = async |words: &[&str]| ctl::run(std::slice::from_ref(&at.internal), words).await;
    let status = run_ctl(&["cluster", "status"]).await.ok().stdout;
    assert!(status.contains(&reason) && status.contains("member add"), "{status}");
    let health = run_ctl(&["cluster", "health"]).await.assert_code(6).stdout;
    assert!(health.contains(&reason) && health.contains("2 of 2 reachable"), "{health}");
    // The removed member stops campaigning, so it does not log a warning for every rejected vote.
    soon("it runs for some seconds", async || {
        let status = run_ctl(&["-o", "json", "cluster", "status"]).await.json();
        let entry = status["nodes"].as_array()?.iter().find(|node| node["member"]["id"] == removed)?.clone();
        assert_eq!(entry["status"]["state"], "removed", "{status}");
        (entry["status"]["uptime_ms"].as_u64()? > 5000).then_some(())
    })
    .await;
    let log = cluster.log_of(removed);
    assert_eq!(log.matches(&reason).count(), 1, "{log}");
    assert!(log.matches("requesting pre-vote").count() < 12, "{log}");
}
