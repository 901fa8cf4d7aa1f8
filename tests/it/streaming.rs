//! Streaming nodes, simulated by `roost-sim` and registered like real ones. Whichever of them fails, and whichever node
//! leads, each physical channel soon has exactly one live owner, and all Roost nodes agree on the owner.

use std::collections::BTreeMap;

use roost::pb::sim::{Knobs, Node, Power};
use roost::pb::streaming::StreamingCode;
use roost::state::PCHANNELS;
use roost_sim::invariant;

use crate::support::sim::Sim;
use crate::support::streaming::{AppendError, Assignment, Discovery, Owner, Producer};
use crate::support::{Cluster, soon};

/// The balancer runs at short intervals, so that no test waits for minutes.
fn settings() -> Vec<(&'static str, String)> {
    vec![
        ("ROOST_ETCD_ENABLED", "true".into()),
        ("ROOST_STREAMING_BALANCER_CHECK_INTERVAL_MS", "300".into()),
        ("ROOST_STREAMING_BALANCER_MIN_INTERVAL_MS", "0".into()),
        ("ROOST_STREAMING_BALANCER_OPERATION_TIMEOUT_MS", "1500".into()),
    ]
}

/// Starts three Roost nodes, and `count` streaming nodes that register in this way.
async fn start(count: u32, register: &str) -> (Cluster, Sim) {
    start_with_sessions(count, register, 2).await
}

async fn start_with_sessions(count: u32, register: &str, ttl_s: u32) -> (Cluster, Sim) {
    let cluster = Cluster::start_with(3, settings()).await;
    let sim = cluster
        .start_sim(9, &[&format!("--nodes={count}"), &format!("--ttl={ttl_s}"), &format!("--register={register}")]);
    (cluster, sim)
}

/// Returns the owners of the channels, as reported by the running nodes. Returns `None` while two nodes have the same
/// channel, because one of them has not noticed yet that it was declared dead.
fn reported_owners(nodes: &[Node]) -> Option<BTreeMap<String, Owner>> {
    let mut held = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.power() == Power::Running) {
        for info in &node.channels {
            let owner = Owner { term: info.term, server_id: node.server_id, address: node.address.clone() };
            if held.insert(info.name.clone(), owner).is_some() {
                return None;
            }
        }
    }
    Some(held)
}

/// Waits until all Roost nodes return the same assignment, and it matches the channels of the running nodes. The
/// channels must be evenly distributed.
async fn wait_settled(cluster: &mut Cluster, sim: &Sim) -> Assignment {
    wait_settled_where(cluster, sim, |_| true).await
}

/// Like [`wait_settled`], and the assignment must also satisfy `predicate`.
async fn wait_settled_where(cluster: &mut Cluster, sim: &Sim, predicate: impl Fn(&Assignment) -> bool) -> Assignment {
    let ids = cluster.live_nodes();
    soon("the assignments match the nodes' channels", async || {
        let mut seen = Vec::new();
        for id in &ids {
            seen.push(Discovery::fetch(&cluster.addrs(*id).internal).await.ok()?);
        }
        let nodes = sim.nodes().await.ok()?;
        let running: Vec<&Node> = nodes.iter().filter(|node| node.power() == Power::Running).collect();
        let counts: Vec<usize> = running.iter().map(|node| node.channels.len()).collect();
        let min = counts.iter().min()?;
        let max = counts.iter().max()?;
        let first = seen.first()?.clone();
        let agree = seen.iter().all(|other| *other == first);
        let all = first.owners.len() == usize::from(PCHANNELS);
        let even = max - min <= 1 && reported_owners(&nodes).as_ref() == Some(&first.owners);
        (agree && all && even && predicate(&first)).then_some(first)
    })
    .await
}

/// Appends one message to every channel.
async fn append_everywhere(assignment: &Assignment) {
    for (name, owner) in &assignment.owners {
        let mut producer = Producer::open(name, owner).await.unwrap();
        producer.append(b"row").await.unwrap();
    }
}

/// Asserts that each channel has the same owner as before, or a new owner with a greater term.
fn assert_terms_advanced(before: &Assignment, after: &Assignment) {
    for (name, owner) in &after.owners {
        let old = &before.owners[name];
        assert!(owner.term > old.term || owner == old, "{name}: {owner:?} after {old:?}");
    }
}

async fn assert_invariants(sim: &Sim) {
    let wals = sim.wals().await.unwrap();
    assert_eq!(wals.violations, [""; 0]);
    assert_eq!(invariant::violations(&wals.wals), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_channels_of_a_crashed_node_move_and_return() {
    let (mut cluster, sim) = start(3, "session").await;
    let before = wait_settled(&mut cluster, &sim).await;
    append_everywhere(&before).await;
    let crashed = sim.nodes().await.unwrap()[0].server_id;
    sim.power(1, Power::Crashed).await.unwrap();
    let without = wait_settled(&mut cluster, &sim).await;
    assert!(without.version > before.version, "{:?} after {:?}", without.version, before.version);
    assert!(without.owners.values().all(|owner| owner.server_id != crashed));
    assert_terms_advanced(&before, &without);
    append_everywhere(&without).await;
    sim.power(1, Power::Running).await.unwrap();
    let again = wait_settled(&mut cluster, &sim).await;
    append_everywhere(&again).await;
    let back = sim.nodes().await.unwrap()[0].clone();
    assert!(back.server_id > crashed && !back.channels.is_empty(), "the node has a new id: {back:?}");
    assert_invariants(&sim).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_register_through_etcd_get_channels_and_may_leave() {
    let (mut cluster, sim) = start(2, "etcd").await;
    let before = wait_settled(&mut cluster, &sim).await;
    append_everywhere(&before).await;
    sim.power(2, Power::Stopped).await.unwrap();
    let after = wait_settled(&mut cluster, &sim).await;
    append_everywhere(&after).await;
    assert_eq!(after.owners.len(), before.owners.len());
    assert_invariants(&sim).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_owner_appends_nothing_when_it_resumes() {
    let (mut cluster, sim) = start(2, "session").await;
    let before = wait_settled(&mut cluster, &sim).await;
    let paused = sim.nodes().await.unwrap()[0].clone();
    let name = &paused.channels[0].name;
    let mut late = Producer::open(name, &before.owners[name]).await.unwrap();
    late.append(b"in time").await.unwrap();
    sim.power(1, Power::Paused).await.unwrap();
    let without = wait_settled(&mut cluster, &sim).await;
    append_everywhere(&without).await;
    let lost = late.append(b"late").await.unwrap_err();
    assert!(matches!(lost, AppendError::Lost(_)), "the paused node does not answer: {lost:?}");
    sim.power(1, Power::Running).await.unwrap();
    let error = late.append(b"later").await.unwrap_err();
    assert!(matches!(error, AppendError::Refused(StreamingCode::ChannelFenced)), "{error:?}");
    let again = wait_settled(&mut cluster, &sim).await;
    append_everywhere(&again).await;
    let back = sim.nodes().await.unwrap()[0].server_id;
    assert!(back > paused.server_id, "the node registered again after it was declared dead: {back}");
    assert_invariants(&sim).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_of_a_leader_and_several_nodes_leave_no_channel_unserved() {
    let (mut cluster, sim) = start(4, "session").await;
    wait_settled(&mut cluster, &sim).await;
    for round in 0..2 {
        // One node rejects channels, one is cut off from the coordinator, one crashes, and the leader is killed.
        sim.set_knobs(2, Knobs { reject: StreamingCode::Inner.into(), ..Knobs::default() }).await.unwrap();
        sim.set_knobs(3, Knobs { isolated: true, ..Knobs::default() }).await.unwrap();
        sim.power(1, Power::Crashed).await.unwrap();
        let leader = cluster.leader().await;
        cluster.node(leader).kill();
        let lost: Vec<String> = {
            let nodes = sim.nodes().await.unwrap();
            let fine = nodes.iter().filter(|node| node.number == 2 || node.number == 4);
            let fine: Vec<String> = fine.flat_map(|node| node.channels.iter().map(|info| info.name.clone())).collect();
            let all = sim.wals().await.unwrap().wals.into_iter().map(|wal| wal.pchannel);
            all.filter(|name| !fine.contains(name)).collect()
        };
        soon("the healthy node has the lost channels", async || {
            let nodes = sim.nodes().await.ok()?;
            let taken = |name: &String| nodes[3].channels.iter().any(|info| info.name == *name);
            lost.iter().all(taken).then_some(())
        })
        .await;
        cluster.node(leader).start();
        cluster.ready().await;
        sim.set_knobs(2, Knobs::default()).await.unwrap();
        sim.set_knobs(3, Knobs::default()).await.unwrap();
        sim.power(1, Power::Running).await.unwrap();
        let healed = wait_settled(&mut cluster, &sim).await;
        append_everywhere(&healed).await;
        assert_invariants(&sim).await;
        println!("round {round}: {} channels moved, version {:?}", lost.len(), healed.version);
    }
    cluster.hash().await;
}

/// A stream from one node continues across a crash, a change of leader and a restart. Its versions only increase.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_discovery_stream_survives_the_death_of_nodes_and_leaders() {
    let (mut cluster, sim) = start(3, "session").await;
    let first = wait_settled(&mut cluster, &sim).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers().await[0];
    let mut discovery = Discovery::open(&cluster.addrs(follower).internal).await.unwrap();
    let mut last = (0, 0);
    let mut receives = async |wanted: &Assignment| {
        loop {
            let seen = discovery.next().await.unwrap();
            assert!(seen.version > last, "{:?} after {last:?}", seen.version);
            last = seen.version;
            if seen.owners == wanted.owners {
                return;
            }
        }
    };
    receives(&first).await;
    cluster.node(leader).kill();
    sim.power(1, Power::Crashed).await.unwrap();
    let second = wait_settled(&mut cluster, &sim).await;
    assert_terms_advanced(&first, &second);
    receives(&second).await;
    sim.power(1, Power::Running).await.unwrap();
    cluster.node(leader).start();
    cluster.ready().await;
    let third = wait_settled(&mut cluster, &sim).await;
    assert_terms_advanced(&second, &third);
    receives(&third).await;
    assert_invariants(&sim).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_moves_a_channel_and_its_history_records_the_move() {
    let (mut cluster, sim) = start(3, "session").await;
    let before = wait_settled(&mut cluster, &sim).await;
    let (name, owner) = before.owners.iter().next().map(|(name, owner)| (name.clone(), owner.clone())).unwrap();
    let target = before.owners.values().map(|other| other.server_id).find(|other| *other != owner.server_id).unwrap();
    let node = target.to_string();
    cluster.ctl(&["--timeout", "60s", "channel", "move", &name, "--node", &node]).await.ok();
    let moved = wait_settled_where(&mut cluster, &sim, |seen| seen.owners[&name].server_id == target).await;
    assert_terms_advanced(&before, &moved);
    let history = cluster.ctl(&["-o", "json", "channel", "history", &name]).await.json();
    let last = history["terms"].as_array().unwrap().last().unwrap().clone();
    assert_eq!((last["node"].as_i64(), last["term"].as_i64()), (Some(target), Some(moved.owners[&name].term)));
    let plan = cluster.ctl(&["-o", "json", "channel", "plan", "--explain"]).await.json();
    assert_eq!((plan["policy"].as_str(), plan["nodes"].as_array().unwrap().len()), (Some("vchannelFair"), 3));
    assert!(cluster.ctl(&["channel", "describe", &name]).await.ok().stdout.contains(&node));
    cluster.ctl(&["channel", "describe", "nonsense"]).await.fails_with(1, "there is no pchannel nonsense");
    assert!(cluster.ctl(&["channel", "balance", "--no-wait"]).await.ok().stdout.contains("was triggered"));
    assert_invariants(&sim).await;
}

/// The isolated owner still serves its clients, but receives nothing from the coordinator. After a timeout it loses its
/// session, another node gets the channel, and the WAL rejects appends by the old owner.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_does_not_release_its_channel_is_fenced() {
    let (mut cluster, sim) = start_with_sessions(2, "session", 5).await;
    let before = wait_settled(&mut cluster, &sim).await;
    let isolated = sim.nodes().await.unwrap()[0].clone();
    let name = &isolated.channels[0].name;
    let mut late = Producer::open(name, &before.owners[name]).await.unwrap();
    late.append(b"in time").await.unwrap();
    sim.set_knobs(1, Knobs { isolated: true, ..Knobs::default() }).await.unwrap();
    let other = before.owners.values().find(|owner| owner.server_id != isolated.server_id).unwrap();
    cluster.ctl(&["channel", "move", name, "--node", &other.server_id.to_string(), "--no-wait"]).await.ok();
    let taken = soon("the other node has the channel", async || {
        let seen = Discovery::fetch(&cluster.addrs(cluster.ids()[0]).internal).await.ok()?;
        seen.owners.get(name).filter(|owner| owner.server_id == other.server_id).cloned()
    })
    .await;
    assert!(
        sim.nodes().await.unwrap()[0].channels.iter().any(|info| info.name == *name),
        "the old owner has not released the channel"
    );
    let registered = cluster.ctl(&["-o", "json", "node", "list"]).await.json();
    assert_eq!(registered["nodes"].as_array().unwrap().len(), 1, "{registered}");
    Producer::open(name, &taken).await.unwrap().append(b"new").await.unwrap();
    let error = late.append(b"late").await.unwrap_err();
    assert!(matches!(error, AppendError::Refused(StreamingCode::ChannelFenced)), "{error:?}");
    sim.set_knobs(1, Knobs::default()).await.unwrap();
    let healed = wait_settled(&mut cluster, &sim).await;
    append_everywhere(&healed).await;
    assert_invariants(&sim).await;
}
