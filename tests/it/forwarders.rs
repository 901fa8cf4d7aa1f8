//! Tests the loss of a TCP forwarder in front of a live streaming node, which looks to the leader like the node's exit.

use std::collections::BTreeSet;

use roost::pb::sim::{Node, Power};
use roost::state::PCHANNELS;

use crate::support::forwarder::Forwarder;
use crate::support::sim::Sim;
use crate::support::{Cluster, program, soon};

/// Roost, two streaming nodes whose sessions outlast the test, and the forwarder in front of the first one.
struct Fixture {
    cluster: Cluster,
    sim: Sim,
    forwarder: Forwarder,
}

impl Fixture {
    async fn start(options: &[&str]) -> Self {
        let mut fixture = Fixture::without_forwarding(options).await;
        let first = soon("the simulation runs", async || fixture.sim.nodes().await.ok()?.into_iter().next()).await;
        fixture.forwarder.forward(&first.address).unwrap();
        fixture.wait_for_channels([usize::from(PCHANNELS) / 2; 2]).await;
        // The WAL position of the collection's creation tells Roost which WAL backend is in use.
        fixture.cluster.client(1).create("named").await.unwrap();
        fixture.cluster.wait_for_broadcasts().await;
        fixture
    }

    async fn without_forwarding(options: &[&str]) -> Self {
        let settings = vec![
            ("ROOST_STREAMING_BALANCER_CHECK_INTERVAL_MS", "300".into()),
            ("ROOST_STREAMING_BALANCER_MIN_INTERVAL_MS", "0".into()),
            ("ROOST_STREAMING_BALANCER_OPERATION_TIMEOUT_MS", "1000".into()),
        ];
        let cluster = Cluster::start_with(1, settings).await;
        let forwarder = Forwarder::listen().unwrap();
        let mut arguments =
            vec!["--nodes=2".into(), "--ttl=3600".into(), format!("--advertise={}", forwarder.address())];
        arguments.extend(options.iter().map(|option| option.to_string()));
        arguments.extend(cluster.endpoints().iter().map(|endpoint| format!("--endpoint={endpoint}")));
        let sim = Sim::start(&program("roost-sim"), cluster.home(), &cluster.addrs(9).client, &arguments).unwrap();
        Fixture { cluster, sim, forwarder }
    }

    async fn wait_for_channels(&self, counts: [usize; 2]) -> Vec<Node> {
        soon("the nodes have their channels", async || {
            let nodes = self.sim.nodes().await.ok()?;
            nodes.iter().map(|node| node.channels.len()).eq(counts).then_some(nodes)
        })
        .await
    }

    /// Waits until the leader logs `line`, and asserts that no channel is open on both nodes meanwhile.
    async fn wait_for_log_line(&self, line: &str) {
        soon(line, async || {
            let has_logged = self.cluster.log_of(1).contains(line);
            assert_eq!(doubly_open_channels(&self.sim.nodes().await.unwrap_or_default()), [""; 0]);
            has_logged.then_some(())
        })
        .await;
    }
}

fn doubly_open_channels(nodes: &[Node]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let names = nodes.iter().flat_map(|node| &node.channels).map(|info| info.name.clone());
    names.filter(|name| !seen.insert(name.clone())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_does_not_fence_never_has_two_writers() {
    let mut fixture = Fixture::start(&["--unfenced"]).await;
    let nodes = fixture.sim.nodes().await.unwrap();
    let old = nodes[0].server_id;
    let new = nodes[1].server_id.to_string();
    let name = &nodes[0].channels[0].name;
    fixture.forwarder.kill().await;
    fixture.wait_for_log_line("it keeps its channels for its session").await;
    let health = fixture.cluster.ctl(&["health"]).await.stdout;
    assert!(health.contains(&format!("8 channels wait for node {old} to respond")), "{health}");
    fixture.cluster.wait_for_problem("channel_waiting").await;

    fixture.cluster.ctl(&["channel", "move", name, "--node", &new, "--no-wait"]).await.ok();
    fixture.wait_for_log_line("previous owner keeps the channel").await;
    let awaited = format!("the release by node {old} or the end of its session");
    for command in [&["health"][..], &["channel", "list"], &["channel", "describe", name]] {
        let stdout = fixture.cluster.ctl(command).await.stdout;
        assert!(stdout.contains(&awaited), "{stdout}");
    }

    fixture.forwarder.forward(&nodes[0].address).unwrap();
    fixture.cluster.ctl(&["--timeout", "60s", "channel", "move", name, "--node", &new]).await.ok();
    assert!(fixture.sim.nodes().await.unwrap()[0].channels.iter().all(|info| info.name != *name));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_channels_of_woodpecker_move_before_the_session_ends() {
    let mut fixture = Fixture::start(&[]).await;
    fixture.sim.power(1, Power::Crashed).await.unwrap();
    fixture.forwarder.kill().await;
    fixture.wait_for_channels([0, usize::from(PCHANNELS)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_never_reached_holds_up_no_channel() {
    let mut fixture = Fixture::without_forwarding(&["--unfenced"]).await;
    fixture.forwarder.kill().await;
    fixture.wait_for_log_line("node gets no channel").await;
    fixture.wait_for_channels([0, usize::from(PCHANNELS)]).await;
}
