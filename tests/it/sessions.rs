//! Sessions of worker nodes on three real Roost nodes: both ways to register, node failures, watches across a killed
//! leader, and `roostctl node`.

use std::time::{Duration, Instant};

use roost::client::{Coordinators, Registration, Standing, WorkerSession};
use roost::pb::etcd::api::{CompactionRequest, LeaseGrantRequest};
use roost::pb::session::session_client::SessionClient;
use roost::pb::session::*;
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::support::client::channel;
use crate::support::etcd::{EtcdClient, enabled, timed};
use crate::support::{Cluster, eventually, soon};

/// Longer than any election and any TTL in these tests.
const TIMEOUT: Duration = Duration::from_secs(60);

fn sessions(cluster: &Cluster, id: u64) -> SessionClient<Channel> {
    SessionClient::new(channel(&cluster.addrs(id).internal))
}

fn coordinators(cluster: &Cluster) -> Coordinators {
    Coordinators::new(cluster.endpoints(), None)
}

fn registration(role: Role, ttl_s: u32) -> Registration {
    Registration {
        role,
        address: "10.0.0.1:21123".into(),
        version: "2.6.18".into(),
        hostname: "h".into(),
        labels: [("zone".to_owned(), "a".to_owned())].into(),
        capacity: Some(Resources { cpu_millis: 4000, ..Resources::default() }),
        ttl_s,
    }
}

async fn workers(cluster: &Cluster, id: u64) -> Result<Vec<Worker>, Status> {
    Ok(timed(sessions(cluster, id).list(ListRequest::default())).await?.workers)
}

/// Registers a worker without keeping the session alive.
async fn register(cluster: &Cluster, id: u64, request: &str, ttl_s: u32) -> RegisterResponse {
    let request = RegisterRequest {
        request_id: request.into(),
        role: Role::QueryNode.into(),
        address: "10.0.0.3:21123".into(),
        ttl_s,
        ..RegisterRequest::default()
    };
    soon("a node registers", async || timed(sessions(cluster, id).register(request.clone())).await.ok()).await
}

async fn node_list(cluster: &Cluster) -> Value {
    cluster.ctl(&["-o", "json", "node", "list"]).await.json()["nodes"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_ways_to_register_create_the_same_node_for_roostctl() {
    // The coordinator's own sessions would take an id from the counter at any moment after the first registration.
    let mut settings = enabled();
    settings.push(("ROOST_ETCD_PUBLISH_COORDINATORS", "false".to_owned()));
    let mut cluster = Cluster::start_with(3, settings).await;
    let followers = cluster.followers().await;
    let etcd = EtcdClient::new(&cluster.addrs(followers[0]).client);
    etcd.wait_ready().await;
    let ours = WorkerSession::start(&coordinators(&cluster), registration(Role::StreamingNode, 10));
    let first = ours.live(TIMEOUT).await.unwrap();
    assert_eq!(first.server_id, 1);
    assert_eq!(etcd.get("by-dev/meta/session/id").await.unwrap().unwrap().value, b"2");
    // The session key that Milvus' processes read.
    let key = etcd.get("by-dev/meta/session/streamingnode-1").await.unwrap().unwrap();
    let record: Value = serde_json::from_slice(&key.value).unwrap();
    assert_eq!((&record["ServerID"], &record["Address"]), (&json!(1), &json!("10.0.0.1:21123")));
    assert_eq!(key.lease, first.lease_id);
    // A Milvus process registers: it increments the counter by compare-and-swap, grants a lease and writes a key.
    etcd.put("by-dev/meta/session/id", "3", 0).await.unwrap();
    let grant = LeaseGrantRequest { id: 0, ttl: 30 };
    let lease = timed(etcd.lease.clone().lease_grant(grant)).await.unwrap().id;
    let milvus = json!({
        "ServerID": 2, "ServerName": "querynode", "Address": "10.0.0.2:21123", "TriggerKill": true,
        "Version": "2.6.18", "IndexEngineVersion": {"MinimalIndexVersion": 1}, "LeaseID": lease, "HostName": "m",
    });
    etcd.put("by-dev/meta/session/querynode-2", milvus.to_string(), lease).await.unwrap();
    ours.report(LoadReport { used: None, load: Some(0.25) });
    let nodes = soon("both nodes are listed, with the load", async || {
        let nodes = node_list(&cluster).await;
        (nodes[0]["load"] == 0.25 && nodes[1]["id"] == 2).then_some(nodes)
    })
    .await;
    assert_eq!((&nodes[0]["role"], &nodes[1]["role"]), (&json!("streamingnode"), &json!("querynode")));
    assert_eq!((&nodes[1]["address"], &nodes[1]["load"]), (&json!("10.0.0.2:21123"), &Value::Null));
    assert_eq!(nodes[0]["capacity"]["cpu_millis"], 4000);

    let done = cluster.ctl(&["-o", "json", "node", "drain", "2"]).await.json();
    assert_eq!(done, json!({ "kind": "node", "name": "2", "done": "draining" }));
    cluster.ctl(&["node", "freeze", "1", "2"]).await.ok();
    let nodes = node_list(&cluster).await;
    assert_eq!((&nodes[0]["frozen"], &nodes[0]["draining"]), (&json!(true), &json!(false)));
    assert_eq!((&nodes[1]["frozen"], &nodes[1]["draining"]), (&json!(true), &json!(true)));
    cluster.ctl(&["node", "freeze", "1", "--undo"]).await.ok();
    let table = cluster.ctl(&["node", "list", "--role", "streamingnode"]).await.ok().stdout;
    assert!(table.contains("streamingnode") && table.contains("serving") && table.contains("25%"), "{table}");
    assert!(!table.contains("querynode"), "{table}");
    let text = cluster.ctl(&["node", "describe", "2"]).await.ok().stdout;
    assert!(text.contains("state:      draining") && text.contains("10.0.0.2:21123"), "{text}");
    cluster.ctl(&["node", "describe", "77"]).await.fails_with(1, "worker node 77 does not exist");
    cluster.ctl(&["node", "freeze", "77"]).await.fails_with(1, "node not found[node=77]");

    ours.leave(TIMEOUT).await.unwrap();
    etcd.delete_prefix("by-dev/meta/session/querynode-2").await.unwrap();
    assert_eq!(node_list(&cluster).await, json!([]));
    assert_eq!(cluster.ctl(&["node", "list"]).await.ok().stdout, "no worker nodes\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_node_is_declared_dead_and_registers_again() {
    let cluster = Cluster::start_with(3, enabled()).await;
    let session = WorkerSession::start(&coordinators(&cluster), registration(Role::DataNode, 2));
    let first = session.live(TIMEOUT).await.unwrap();
    session.pause(true);
    soon("the node is declared dead", async || workers(&cluster, 1).await.ok()?.is_empty().then_some(())).await;
    assert_eq!(session.standing(), Standing::Live(first));
    session.pause(false);
    let mut state = session.watch();
    let anew = state.wait_for(|now| matches!(now, Standing::Live(now) if *now != first));
    let anew = tokio::time::timeout(TIMEOUT, anew).await.unwrap().unwrap().clone();
    let Standing::Live(second) = anew else { panic!("{anew:?}") };
    assert!(second.server_id > first.server_id);
    // Dropping the session sends no message, as after kill -9.
    drop(session);
    soon("the session expires", async || workers(&cluster, 2).await.ok()?.is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_restarts_the_ttl_of_every_session() {
    const TTL: Duration = Duration::from_secs(6);
    let mut cluster = Cluster::start_with(3, enabled()).await;
    let leader = cluster.leader().await;
    let survivor = cluster.followers().await[0];
    let renewed = WorkerSession::start(&coordinators(&cluster), registration(Role::StreamingNode, 6));
    let renewed_id = renewed.live(TIMEOUT).await.unwrap().server_id;
    let abandoned = register(&cluster, survivor, "silent", 6).await;
    // The leader is killed within the first half of the TTL. Later it would have recorded the remaining time.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let killed = Instant::now();
    cluster.node(leader).kill();
    let is_listed = async |id| {
        let workers = workers(&cluster, survivor).await.ok()?;
        Some(workers.iter().any(|worker| worker.server_id == id))
    };
    eventually("the session without keep-alives expires", TIMEOUT, async || {
        (!is_listed(abandoned.server_id).await?).then_some(())
    })
    .await;
    assert!(killed.elapsed() >= TTL - Duration::from_millis(500), "after {:?}", killed.elapsed());
    assert_eq!(is_listed(renewed_id).await, Some(true), "the session with keep-alives survives");
    assert_eq!(renewed.standing(), Standing::Live(renewed.live(TIMEOUT).await.unwrap()));
    assert_eq!(renewed.live(TIMEOUT).await.unwrap().server_id, renewed_id);
}

async fn watch(cluster: &Cluster, id: u64, after_revision: u64) -> Result<Streaming<WatchResponse>, Status> {
    timed(sessions(cluster, id).watch(WatchRequest { after_revision })).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_resumes_after_the_leader_was_killed_and_misses_no_change() {
    let mut cluster = Cluster::start_with(3, enabled()).await;
    let leader = cluster.leader().await;
    let survivors = cluster.followers().await;
    let first = register(&cluster, leader, "a", 600).await;
    let second = register(&cluster, leader, "b", 600).await;
    let mut stream = watch(&cluster, leader, first.revision).await.unwrap();
    let message = next_message(&mut stream).await.unwrap();
    assert_eq!((message.reset, message.changed[0].server_id, message.changed.len()), (false, second.server_id, 1));
    cluster.node(leader).kill();
    assert!(next_message(&mut stream).await.is_err(), "the stream ends with its node");
    let leave = LeaveRequest { server_id: first.server_id };
    soon("one worker leaves", async || timed(sessions(&cluster, survivors[0]).leave(leave)).await.ok()).await;
    let third = register(&cluster, survivors[0], "c", 600).await;
    assert!(third.revision > message.revision, "revisions rise across leaders");
    // A compaction of the key space does not affect the history of the workers.
    let etcd = EtcdClient::new(&cluster.addrs(survivors[1]).client);
    let revision = soon("the etcd API accepts writes", async || etcd.put("x", "y", 0).await.ok()).await;
    timed(etcd.kv.clone().compact(CompactionRequest { revision, physical: true })).await.unwrap();
    let mut stream = watch(&cluster, survivors[1], message.revision).await.unwrap();
    let mut gone = Vec::new();
    let mut changed = Vec::new();
    while changed.is_empty() {
        let message = next_message(&mut stream).await.unwrap();
        assert!(!message.reset);
        gone.extend(message.gone.iter().map(|gone| gone.server_id));
        changed.extend(message.changed.iter().map(|worker| worker.server_id));
    }
    assert_eq!((gone, changed), (vec![first.server_id], vec![third.server_id]));
}

/// Returns the next message, or the error that ended the stream.
async fn next_message(stream: &mut Streaming<WatchResponse>) -> Result<WatchResponse, Status> {
    let next = tokio::time::timeout(TIMEOUT, stream.message()).await.expect("a message arrives");
    next.and_then(|message| message.ok_or_else(|| Status::unavailable("the stream ended")))
}

/// Returns the highest Raft log index of any node.
async fn last_log_index(cluster: &Cluster) -> u64 {
    let status = cluster.ctl(&["-o", "json", "cluster", "status"]).await.json();
    let nodes = status["nodes"].as_array().unwrap().clone();
    nodes.iter().filter_map(|node| node["status"]["last_log_index"].as_u64()).max().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alives_do_not_write_to_the_log() {
    const COUNT: u64 = 50_000;
    let mut cluster = Cluster::start_with(3, enabled()).await;
    let follower = cluster.followers().await[0];
    let RegisterResponse { server_id, lease_id, .. } = register(&cluster, follower, "a", 600).await;
    let before = last_log_index(&cluster).await;
    let load = Some(LoadReport { used: None, load: Some(0.5) });
    let requests = futures::stream::iter((0..COUNT).map(move |_| KeepAliveRequest { server_id, lease_id, load }));
    let mut responses = timed(sessions(&cluster, follower).keep_alive(requests)).await.unwrap();
    let mut alive = 0;
    while let Some(response) = responses.message().await.unwrap() {
        alive += u64::from(response.alive);
    }
    assert_eq!(alive, COUNT);
    // The timestamp oracle writes its bound less than once a second.
    let entries = last_log_index(&cluster).await - before;
    assert!(entries < COUNT / 100, "{entries} entries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_coordinators_sessions_follow_the_leader() {
    let mut settings = enabled();
    settings.push(("ROOST_ETCD_PUBLISH_COORDINATORS", "true".to_owned()));
    let mut cluster = Cluster::start_with(3, settings).await;
    let leader = cluster.leader().await;
    let survivor = cluster.followers().await[0];
    let etcd = EtcdClient::new(&cluster.addrs(survivor).client);
    let published = async |role: &str| {
        let row = etcd.get(&format!("by-dev/meta/session/{role}")).await.ok()??;
        let record: Value = serde_json::from_slice(&row.value).unwrap();
        Some((record["Address"].as_str()?.to_owned(), record["ServerID"].as_i64()?))
    };
    for role in ["rootcoord", "mixcoord"] {
        let address = cluster.addrs(leader).internal;
        soon("the leader's address is published", async || {
            (published(role).await? == (address.clone(), 1)).then_some(())
        })
        .await;
    }
    cluster.node(leader).kill();
    let next = cluster.leader().await;
    let address = cluster.addrs(next).internal;
    soon("the address of the next leader is published", async || {
        (published("rootcoord").await? == (address.clone(), 1)).then_some(())
    })
    .await;
    let worker = register(&cluster, survivor, "a", 600).await;
    assert_eq!(worker.server_id, 2, "the coordinator has the first id");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_roost_node_costs_no_worker_its_session() {
    let mut cluster = Cluster::start_with(3, enabled()).await;
    let ours: Vec<WorkerSession> =
        (0..4).map(|_| WorkerSession::start(&coordinators(&cluster), registration(Role::QueryNode, 6))).collect();
    let mut before = Vec::new();
    for session in &ours {
        before.push(session.live(TIMEOUT).await.unwrap());
    }
    // Keep-alives go to the node that answered last, which is the leader here.
    let hung = cluster.leader().await;
    cluster.node(hung).pause();
    let next = cluster.leader().await;
    assert_ne!(next, hung);
    // A new session without keep-alives expires. By then the other sessions would have expired too.
    let abandoned = register(&cluster, next, "silent", 12).await;
    eventually("the session without keep-alives expires", TIMEOUT, async || {
        let workers = workers(&cluster, next).await.ok()?;
        workers.iter().all(|worker| worker.server_id != abandoned.server_id).then_some(())
    })
    .await;
    let after: Vec<Standing> = ours.iter().map(WorkerSession::standing).collect();
    assert_eq!(after, before.into_iter().map(Standing::Live).collect::<Vec<_>>());
    cluster.node(hung).resume();
}
