//! Tests broadcasts from three Roost nodes to simulated streaming nodes. A broadcast either reaches every vchannel or
//! fails, and broadcasts on one resource have the same order in every WAL, even when nodes die midway.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;
use roost::pb::messages::{BroadcastHeader, Message, MessageType, ResourceKey};
use roost::pb::sim::Power;
use roost::pb::streaming::consume_request::Request as RequestKind;
use roost::pb::streaming::consume_response::Response as Read;
use roost::pb::streaming::deliver_policy::Policy;
use roost::pb::streaming::streaming_coord_broadcast_service_client::StreamingCoordBroadcastServiceClient;
use roost::pb::streaming::streaming_node_handler_service_client::StreamingNodeHandlerServiceClient;
use roost::pb::streaming::{
    BroadcastRequest, BroadcastResponse, ConsumeRequest, CreateConsumerRequest, CreateVChannelConsumerRequest,
    CreateVChannelConsumersRequest, DeliverPolicy, PChannelInfo,
};
use roost::state::streaming::broadcast::message;
use roost_sim::{CREATE_CONSUMER, invariant};
use tonic::{Request, Status};

use crate::support::client::channel;
use crate::support::sim::Sim;
use crate::support::{Cluster, program, soon};

const PCHANNELS: usize = 16;

fn pchannel(number: usize) -> String {
    format!("by-dev-rootcoord-dml_{number}")
}

fn vchannel(number: usize) -> String {
    format!("{}_7v0", pchannel(number))
}

/// Returns a message to one vchannel of each of these pchannels.
fn message_to(numbers: &[usize], collection: &str) -> Message {
    let header = BroadcastHeader {
        vchannels: numbers.iter().map(|number| vchannel(*number)).collect(),
        resource_keys: vec![ResourceKey { domain: 2, key: format!("default:{collection}"), shared: false }],
        ..BroadcastHeader::default()
    };
    let properties = message::properties(MessageType::CreateCollection, &header);
    let header = (message::BROADCAST_HEADER.to_owned(), message::encode_header(&header));
    Message { payload: vec![1], properties: properties.into_iter().chain([header]).collect() }
}

/// Sends a broadcast through the node that listens at this internal address.
async fn broadcast(internal: String, message: Message) -> Result<BroadcastResponse, Status> {
    let mut client = StreamingCoordBroadcastServiceClient::new(channel(&internal));
    let mut request = Request::new(BroadcastRequest { message: Some(message) });
    request.set_timeout(Duration::from_secs(25));
    Ok(client.broadcast(request).await?.into_inner())
}

/// Starts three Roost nodes, and streaming nodes that own all pchannels.
async fn start_cluster() -> (Cluster, Sim) {
    let settings = vec![("ROOST_STREAMING_BALANCER_CHECK_INTERVAL_MS", "300".into())];
    let cluster = Cluster::start_with(3, settings).await;
    let mut arguments = vec!["--nodes=3".to_owned(), "--ttl=2".to_owned()];
    arguments.extend(cluster.endpoints().iter().map(|endpoint| format!("--endpoint={endpoint}")));
    let program = &program("roost-sim");
    let sim = Sim::start(program, cluster.home(), &cluster.addrs(9).client, &arguments).unwrap();
    soon("every channel is assigned", async || (channels(&sim).await?.len() == PCHANNELS).then_some(())).await;
    (cluster, sim)
}

/// Returns address and term of the owner of each pchannel, by name. If two nodes hold a channel, one of them is
/// returned.
async fn channels(sim: &Sim) -> Option<BTreeMap<String, (String, PChannelInfo)>> {
    let nodes = sim.nodes().await.ok()?;
    let running = nodes.into_iter().filter(|node| node.power() == Power::Running);
    let channel = |address: String| move |info: PChannelInfo| (info.name.clone(), (address.clone(), info));
    Some(running.flat_map(|node| node.channels.into_iter().map(channel(node.address))).collect())
}

async fn violations(sim: &Sim) -> Vec<String> {
    let wals = sim.wals().await.unwrap();
    let seen = invariant::violations(&wals.wals);
    wals.violations.into_iter().chain(seen).collect()
}

/// Returns a vchannel's broadcasts in WAL order without duplicates, once all of `expected` are in the WAL.
async fn wal_broadcasts(sim: &Sim, number: usize, expected: &[u64]) -> Vec<u64> {
    let name = pchannel(number);
    soon(&format!("{name} contains the expected broadcasts"), async || {
        let (address, info) = channels(sim).await?.remove(&name)?;
        let found = read(&address, info, &vchannel(number), expected.len()).await?;
        expected.iter().all(|id| found.contains(id)).then_some(found)
    })
    .await
}

/// Reads a vchannel from its beginning until no message arrives for a while.
async fn read(address: &str, info: PChannelInfo, vchannel: &str, min_count: usize) -> Option<Vec<u64>> {
    let consumer = CreateVChannelConsumerRequest {
        vchannel: vchannel.to_owned(),
        deliver_policy: Some(DeliverPolicy { policy: Some(Policy::All(())) }),
        ..CreateVChannelConsumerRequest::default()
    };
    let create = CreateVChannelConsumersRequest { create_vchannels: vec![consumer] };
    let wanted = ConsumeRequest { request: Some(RequestKind::CreateVchannelConsumers(create)) };
    let mut request = Request::new(tokio_stream::StreamExt::chain(
        tokio_stream::iter([wanted]),
        tokio_stream::pending::<ConsumeRequest>(),
    ));
    let create = BASE64_STANDARD.encode(CreateConsumerRequest { pchannel: Some(info) }.encode_to_vec());
    request.metadata_mut().insert(CREATE_CONSUMER, create.parse().unwrap());
    let mut client = StreamingNodeHandlerServiceClient::new(channel(address));
    let mut responses = client.consume(request).await.ok()?.into_inner();
    let mut found = Vec::new();
    loop {
        let wait = Duration::from_millis(if found.len() < min_count { 2000 } else { 100 });
        let Ok(response) = tokio::time::timeout(wait, responses.message()).await else { return Some(found) };
        let Some(Read::Consume(consumed)) = response.ok()??.response else { continue };
        let properties = consumed.message?.properties;
        let Some(header) = properties.get(message::BROADCAST_HEADER) else { continue };
        let header: BroadcastHeader = message::decode_header(header)?;
        if !found.contains(&header.broadcast_id) {
            found.push(header.broadcast_id);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broadcast_reaches_every_log_through_any_node_and_so_does_ddl() {
    let (cluster, sim) = start_cluster().await;
    let mut ids = Vec::new();
    for through in cluster.ids() {
        let response = broadcast(cluster.addrs(through).internal, message_to(&[0, 1, 2], "c")).await.unwrap();
        assert_eq!(response.results.len(), 3);
        ids.push(response.broadcast_id);
    }
    for number in 0..3 {
        assert_eq!(wal_broadcasts(&sim, number, &ids).await, ids, "one order");
    }
    cluster.client(1).create("books").await.unwrap();
    cluster.client(2).remove("books").await.unwrap();
    cluster.wait_for_broadcasts().await;
    let over = cluster.ctl(&["-o", "json", "broadcast", "list", "--finished"]).await.json();
    let rows = over["broadcasts"].as_array().unwrap();
    let kinds: Vec<&str> = rows.iter().map(|row| row["type"].as_str().unwrap()).collect();
    assert_eq!(kinds[3..], ["CreateCollection", "DropCollection"], "{over}");
    let id = over["broadcasts"][3]["id"].as_str().unwrap();
    let details = cluster.ctl(&["-o", "json", "broadcast", "show", id]).await.json();
    assert_eq!((&details["own"], &details["acked"]), (&true.into(), &details["channels"]), "{details}");
    assert_eq!(violations(&sim).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ddl_does_not_wait_for_streaming_nodes_and_is_broadcast_when_they_return() {
    let (cluster, sim) = start_cluster().await;
    for node in 1..=3 {
        sim.power(node, Power::Crashed).await.unwrap();
    }
    for name in ["a", "b"] {
        cluster.client(1).create(name).await.unwrap();
    }
    cluster.client(1).remove("b").await.unwrap();
    // A client's broadcast waits as well, until an operator cancels it.
    let call = tokio::spawn(broadcast(cluster.addrs(2).internal, message_to(&[3], "d")));
    let id = soon("the broadcast is pending", async || {
        let listed = cluster.ctl(&["-o", "json", "broadcast", "list"]).await.json();
        let row = listed["broadcasts"].as_array()?.iter().find(|row| row["own"] == false)?.clone();
        row["id"].as_str().map(str::to_owned)
    })
    .await;
    cluster.ctl(&["broadcast", "cancel", &id]).await.ok();
    let cancelled = call.await.unwrap().unwrap_err();
    assert!(cancelled.message().contains("was cancelled: an operator requested it"), "{cancelled:?}");
    cluster.ctl(&["broadcast", "cancel", &id]).await.fails_with(1, &format!("broadcast {id} was not cancelled"));
    for node in 1..=3 {
        sim.power(node, Power::Running).await.unwrap();
    }
    cluster.wait_for_broadcasts().await;
    let over = cluster.ctl(&["-o", "json", "broadcast", "list", "--finished"]).await.json();
    let rows = over["broadcasts"].as_array().unwrap();
    let count = |kind: &str| rows.iter().filter(|row| row["type"] == kind).count();
    let created = count("CreateCollection");
    let dropped = count("DropCollection");
    assert_eq!(created, dropped + 1, "creation and drop of b are both broadcast, or neither is: {over}");
    assert!(rows.iter().all(|row| row["acked"] == row["channels"]), "{over}");
    assert_eq!(violations(&sim).await, [""; 0]);
}

/// Several clients broadcast on the same resource to all channels. They retry unanswered requests unchanged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_and_nodes_that_die_mid_broadcast_leave_one_order_in_every_log() {
    let (mut cluster, sim) = start_cluster().await;
    let numbers = [0, 5, 10, 15];
    let mut acknowledged = Vec::new();
    for round in 0..5_u32 {
        let leader = cluster.leader().await;
        let through: Vec<u64> = cluster.live_nodes().into_iter().filter(|id| *id != leader).collect();
        let call = |n: usize| broadcast(cluster.addrs(through[n % through.len()]).internal, message_to(&numbers, "c"));
        let calls: Vec<_> = (0..8).map(call).collect();
        let calls = futures::future::join_all(calls);
        tokio::pin!(calls);
        // Inject the fault while some of the calls are still in flight.
        let early = tokio::time::timeout(Duration::from_millis(5), &mut calls).await;
        match round {
            0 => cluster.node(leader).kill(),
            1 => sim.power(1, Power::Crashed).await.unwrap(),
            2 => {
                sim.power(2, Power::Crashed).await.unwrap();
                cluster.node(leader).kill();
            }
            3 => sim.power(3, Power::Paused).await.unwrap(),
            _ => {
                sim.power(1, Power::Paused).await.unwrap();
                cluster.node(leader).kill();
            }
        }
        let responses = match early {
            Ok(responses) => responses,
            Err(_) => calls.await,
        };
        for response in responses.into_iter().flatten() {
            assert_eq!(response.results.len(), numbers.len());
            acknowledged.push(response.broadcast_id);
        }
        match round {
            0 => cluster.node(leader).start(),
            1 => sim.power(1, Power::Running).await.unwrap(),
            2 => {
                sim.power(2, Power::Running).await.unwrap();
                cluster.node(leader).start();
            }
            3 => sim.power(3, Power::Running).await.unwrap(),
            _ => {
                sim.power(1, Power::Running).await.unwrap();
                cluster.node(leader).start();
            }
        }
        cluster.ready().await;
    }
    cluster.wait_for_broadcasts().await;
    assert!(!acknowledged.is_empty());
    let first = wal_broadcasts(&sim, numbers[0], &acknowledged).await;
    for number in &numbers[1..] {
        assert_eq!(wal_broadcasts(&sim, *number, &first).await, first, "one order in every log");
    }
    assert_eq!(violations(&sim).await, [""; 0]);
    // The state is equal on all nodes.
    cluster.hash().await;
}
