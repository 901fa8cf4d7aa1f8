//! Runs `src/roostd/examples/own_policy.rs`, which has its own balancer policy and interceptor, as `roostd`.

use std::fs;
use std::time::Duration;

use roost::pb::roost_streaming::PlanRequest;
use roost::pb::roost_streaming::streaming_client::StreamingClient;
use roost::state::PCHANNELS;

use crate::support::client::channel;
use crate::support::config::Settings;
use crate::support::streaming::Discovery;
use crate::support::{Cluster, program, soon};

fn settings() -> Settings {
    vec![
        ("ROOST_STREAMING_BALANCER_POLICY", "oldestNode".into()),
        ("ROOST_STREAMING_BALANCER_CHECK_INTERVAL_MS", "300".into()),
        ("ROOST_ETCD_ENABLED", "true".into()),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_own_policy_places_the_channels_once_an_own_interceptor_allows_it() {
    let mut cluster = Cluster::prepare(1, settings());
    let hold = cluster.home().join("hold");
    fs::write(&hold, "").unwrap();
    let node = cluster.node(1);
    node.program = program("examples/own_policy");
    node.settings.push(("HOLD_FILE", hold.display().to_string()));
    node.start();
    cluster.ready().await;
    let _sim = cluster.start_sim(9, &["--nodes=2", "--ttl=60", "--register=session"]);
    let internal = cluster.addrs(1).internal;

    let plan = soon("both nodes and all channels are in the plan", async || {
        let plan = StreamingClient::new(channel(&internal)).plan(PlanRequest::default()).await.ok()?.into_inner();
        (plan.nodes.len() == 2 && plan.moves.len() == usize::from(PCHANNELS)).then_some(plan)
    })
    .await;
    let oldest = plan.nodes.iter().map(|node| node.server_id).min().unwrap();
    let veto = format!("hold: {} exists", hold.display());
    assert_eq!(plan.policy, "oldestNode");
    assert!(plan.moves.iter().all(|step| step.from == 0 && step.to == oldest && step.veto == veto), "{plan:?}");
    soon("the balancer has been held back", async || cluster.log_of(1).contains(&veto).then_some(())).await;
    assert!(!cluster.log_of(1).contains("assigning channels"));

    fs::remove_file(&hold).unwrap();
    let owners = soon("all channels are assigned", async || {
        let owners = Discovery::fetch(&internal).await.ok()?.owners;
        (owners.len() == usize::from(PCHANNELS)).then_some(owners)
    })
    .await;
    // The built-in policies would give each node half of the channels.
    assert!(owners.values().all(|owner| owner.server_id == oldest), "{owners:?}");
    soon("the interceptor has seen each assignment end", async || {
        let log = cluster.log_of(1);
        owners.keys().all(|name| log.contains(&format!("{name} to node {oldest}: Taken"))).then_some(())
    })
    .await;
}

#[test]
fn a_program_does_not_start_with_a_policy_that_it_lacks() {
    let mut cluster = Cluster::prepare(1, settings());
    let node = cluster.node(1);
    node.start();
    assert_eq!(node.wait_exit(Duration::from_secs(60)).code(), Some(2));
    let reason = "streaming.balancer_policy: `oldestNode` is not one of pchannelCountFair, vchannelFair";
    assert!(node.log().contains(reason), "{}", node.log());
}
