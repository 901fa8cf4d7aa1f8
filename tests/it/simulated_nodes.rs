//! Simulated Milvus nodes of every role from `roost-sim`. They register in both ways, report their state, affect the
//! quotas by their metrics, leave, crash, and return with new ids.

use roost::pb::common::StateCode;
use roost::pb::data::data_node_client::DataNodeClient;
use roost::pb::milvus::GetComponentStatesRequest;
use roost::pb::query::query_node_client::QueryNodeClient;
use roost::pb::sim::{Knobs, Metrics, Node, Power};
use serde_json::Value;

use crate::support::client::channel;
use crate::support::etcd::{enabled, timed};
use crate::support::sim::Sim;
use crate::support::{Cluster, program, soon};

/// The numbers of the nodes that [`start`] creates.
const STREAMING: u32 = 1;
const QUERY: [u32; 2] = [2, 3];
const DATA: [u32; 2] = [4, 5];

/// Starts three Roost nodes and five Milvus nodes. Nodes with even numbers register through the etcd API.
async fn start(ttl_s: u32) -> (Cluster, Sim) {
    let mut settings = enabled();
    settings.push(("ROOST_QUOTA_COLLECT_INTERVAL_MS", "100".into()));
    settings.push(("ROOST_STREAMING_BALANCER_CHECK_INTERVAL_MS", "300".into()));
    let cluster = Cluster::start_with(3, settings).await;
    let ttl = format!("--ttl={ttl_s}");
    let sim = cluster.start_sim(9, &["--nodes=1", "--query-nodes=2", "--data-nodes=2", "--register=both", &ttl]);
    (cluster, sim)
}

async fn node(sim: &Sim, number: u32) -> Node {
    sim.nodes().await.unwrap().swap_remove(number as usize - 1)
}

/// Returns the row with a server id from a list.
fn row(list: &Value, id: i64) -> Option<&Value> {
    list.as_array()?.iter().find(|row| row["id"] == id)
}

async fn list_nodes(cluster: &Cluster) -> Option<Value> {
    let output = cluster.ctl(&["-o", "json", "node", "list"]).await;
    Some(serde_json::from_str::<Value>(&output.stdout).ok()?["nodes"].clone())
}

/// Waits until the cluster lists all nodes with their roles. Returns their server ids by number.
async fn wait_registered(cluster: &Cluster, sim: &Sim) -> Vec<i64> {
    soon("all nodes are registered", async || {
        let listing = list_nodes(cluster).await?;
        let nodes = sim.nodes().await.ok()?;
        let same = |node: &Node| {
            row(&listing, node.server_id)
                .is_some_and(|row| row["role"] == node.role.as_str() && row["address"] == node.address.as_str())
        };
        (nodes.len() == 5 && nodes.iter().all(same)).then(|| nodes.iter().map(|node| node.server_id).collect())
    })
    .await
}

async fn quotas(cluster: &Cluster) -> Option<Value> {
    serde_json::from_str(&cluster.ctl(&["-o", "json", "quota", "describe"]).await.stdout).ok()
}

/// Returns the factor by which the quotas scale a collection's rate limit.
async fn factor(cluster: &Cluster, collection_id: i64) -> Option<f64> {
    let described = quotas(cluster).await?;
    let id = collection_id.to_string();
    let line = described["factors"].as_array()?.iter().find(|line| line["collection_id"] == id);
    Some(line.map_or(1.0, |line| line["factor"].as_f64().unwrap()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_every_role_report_their_state_and_affect_the_quotas() {
    let (cluster, sim) = start(20).await;
    let ids = wait_registered(&cluster, &sim).await;
    for (number, id) in (1..).zip(&ids) {
        let Node { address, role, .. } = node(&sim, number).await;
        let request = GetComponentStatesRequest {};
        let states = if DATA.contains(&number) {
            timed(DataNodeClient::new(channel(&address)).get_component_states(request)).await
        } else {
            timed(QueryNodeClient::new(channel(&address)).get_component_states(request)).await
        };
        let state = states.unwrap().state.unwrap();
        assert_eq!((state.node_id, state.role.as_str(), state.state_code()), (*id, role.as_str(), StateCode::Healthy));
    }
    // The load is part of Roost's own keep-alives. Milvus' registration has no field for it.
    sim.set_knobs(QUERY[1], Knobs { load_percent: 40, ..Knobs::default() }).await.unwrap();
    let server_id = |number: u32| ids[number as usize - 1];
    soon("the load is listed", async || {
        (row(&list_nodes(&cluster).await?, server_id(QUERY[1]))?["load"] == 0.4).then_some(())
    })
    .await;

    cluster.client(1).create("full").await.unwrap();
    let id = cluster.client(1).describe("full").await.unwrap().collection_id;
    let uses = |memory_percent| Metrics { memory_percent, collections: vec![id], ..Metrics::default() };
    for number in [STREAMING, QUERY[0], DATA[1]] {
        sim.set_metrics(number, uses(90)).await.unwrap();
        let half = |left: f64| (left - 0.5).abs() < 0.01;
        soon("half of the rate is left", async || factor(&cluster, id).await.filter(|left| half(*left))).await;
        sim.set_metrics(number, uses(99)).await.unwrap();
        soon("no rate is left", async || factor(&cluster, id).await.filter(|left| *left == 0.0)).await;
        let described = quotas(&cluster).await.unwrap();
        let ratio = row(&described["loads"], server_id(number)).unwrap()["memory_ratio"].as_f64().unwrap();
        assert!((ratio - 0.99).abs() < 1e-6, "{described}");
        sim.set_metrics(number, Metrics::default()).await.unwrap();
        soon("the full rate is left", async || factor(&cluster, id).await.filter(|left| *left == 1.0)).await;
    }
    // The last report of a node stays valid for a while.
    sim.set_metrics(DATA[0], uses(99)).await.unwrap();
    soon("no rate is left", async || factor(&cluster, id).await.filter(|left| *left == 0.0)).await;
    sim.set_metrics(DATA[0], Metrics { error: "out of order".into(), ..uses(99) }).await.unwrap();
    soon("the error is shown", async || {
        let described = quotas(&cluster).await?;
        row(&described["loads"], server_id(DATA[0]))?["error"].as_str()?.contains("out of order").then_some(())
    })
    .await;
    soon("the node limits no collection", async || factor(&cluster, id).await.filter(|left| *left == 1.0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_every_role_leave_crash_and_return_with_new_ids() {
    let (cluster, sim) = start(2).await;
    let ids = wait_registered(&cluster, &sim).await;
    let server_id = |number: u32| ids[number as usize - 1];
    let gone = async |number: u32| {
        soon("the node is removed", async || {
            row(&list_nodes(&cluster).await?, server_id(number)).is_none().then_some(())
        })
        .await;
    };
    // No other node can take over the channels, so the node stays visible while it drains.
    let channels = async || (node(&sim, STREAMING).await.channels.len() == 16).then_some(());
    soon("the node has all channels", channels).await;
    let (left, ()) = tokio::join!(
        sim.power(STREAMING, Power::Stopped),
        soon("the node is draining", async || {
            (row(&list_nodes(&cluster).await?, server_id(STREAMING))?["draining"] == true).then_some(())
        })
    );
    left.unwrap();
    gone(STREAMING).await;
    sim.power(DATA[0], Power::Stopped).await.unwrap();
    gone(DATA[0]).await;
    sim.power(DATA[1], Power::Crashed).await.unwrap();
    for number in QUERY {
        sim.power(number, Power::Paused).await.unwrap();
    }
    for number in [DATA[1], QUERY[0], QUERY[1]] {
        gone(number).await;
        assert!(
            number == DATA[1] || node(&sim, number).await.server_id == server_id(number),
            "a paused node keeps its id"
        );
    }
    for number in 1..=5 {
        sim.power(number, Power::Running).await.unwrap();
    }
    let newest = ids.iter().max().unwrap();
    soon("all nodes have new ids", async || {
        let nodes = sim.nodes().await.ok()?;
        nodes.iter().all(|node| node.server_id > *newest).then_some(())
    })
    .await;
    wait_registered(&cluster, &sim).await;
    assert_eq!(sim.violations().await.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_an_unsupported_version_is_named_and_gets_no_channel() {
    let cluster = Cluster::start_with(1, enabled()).await;
    let run = |index: u64, version: &str| {
        let arguments = [
            "--nodes=1".to_owned(),
            format!("--milvus-version={version}"),
            format!("--endpoint={}", cluster.endpoints()[0]),
        ];
        Sim::start(&program("roost-sim"), cluster.home(), &cluster.addrs(index).client, &arguments).unwrap()
    };
    let newer = run(8, "3.1.0");
    soon("the log names the node", async || cluster.log_of(1).contains("unsupported version 3.1.0").then_some(()))
        .await;
    assert!(cluster.ctl(&["node", "list"]).await.ok().stdout.contains("unsupported version"));
    let health = cluster.ctl(&["health"]).await.assert_code(6).stdout;
    assert!(health.contains("unsupported version 3.1.0, Roost serves 2.6.14 to 3.0.x; it gets no work"), "{health}");
    cluster.wait_for_problem("worker_version").await;
    assert_eq!(node(&newer, 1).await.channels, []);

    let oldest = run(9, "2.6.14");
    soon("the supported node has all channels", async || {
        (oldest.nodes().await.ok()?.first()?.channels.len() == 16).then_some(())
    })
    .await;
    assert_eq!(cluster.log_of(1).matches("unsupported version").count(), 1);
}
