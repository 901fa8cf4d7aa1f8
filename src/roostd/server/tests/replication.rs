//! Replication between clusters is refused. A cluster that an older version made a secondary can leave that role.

use roost_cluster::raft_node::{Proposal, RaftNode};
use roost_state_machine::pb::common::{
    ConnectionParam, CrossClusterTopology, ImmutableMessage, MilvusCluster, ReplicateConfiguration,
};
use roost_state_machine::pb::messages::{AlterReplicateConfigMessageHeader, BroadcastHeader, MessageType};
use roost_state_machine::pb::streaming::BroadcastAckRequest;
use roost_state_machine::pb::streaming::streaming_coord_broadcast_service_client::StreamingCoordBroadcastServiceClient;
use roost_state_machine::state::streaming::broadcast::{UpdateReplication, message};
use roost_state_machine::state::{BroadcastCommand, Command, PCHANNELS, Reply, pchannel_name};

use super::*;

const NOT_PRIMARY: (i32, &str) = (65535, "cluster is not primary, cannot do any DDL/DCL");

/// Returns the configuration of this cluster, `by-dev`, and another one.
fn configuration(source: &str, target: &str) -> ReplicateConfiguration {
    let cluster = |id: &str, channel: &dyn Fn(u16) -> String| MilvusCluster {
        cluster_id: id.into(),
        connection_param: Some(ConnectionParam { uri: format!("http://{id}:19530"), token: "t".into() }),
        pchannels: (0..PCHANNELS).map(channel).collect(),
    };
    ReplicateConfiguration {
        clusters: vec![cluster("by-dev", &pchannel_name), cluster("b", &|number| format!("b_{number}"))],
        cross_cluster_topology: vec![CrossClusterTopology {
            source_cluster_id: source.into(),
            target_cluster_id: target.into(),
        }],
    }
}

fn update(configuration: ReplicateConfiguration, force_promote: bool) -> UpdateReplicateConfigurationRequest {
    UpdateReplicateConfigurationRequest { replicate_configuration: Some(configuration), force_promote }
}

/// Stores the configuration, as an older version did.
async fn store_configuration(leader: &TestNode, configuration: ReplicateConfiguration) {
    let update = UpdateReplication {
        configuration: configuration.encode_to_vec(),
        cluster_id: "by-dev".into(),
        force_promote: false,
    };
    let entry =
        roost_state_machine::state::testing::entry(1, None, Command::Broadcast(BroadcastCommand::Replicate(update)));
    let proposal = Proposal { command: entry.encode().unwrap().into(), min_apply_version: 1, urgent: true, term: None };
    let reply = leader.raft.propose(proposal).await.unwrap().reply;
    Reply::decode(&reply).unwrap().into_result().unwrap();
}

fn with_short_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(1));
    request
}

fn outcome(status: &common::Status) -> (i32, &str) {
    (status.code, status.reason.as_str())
}

/// Acknowledges that the configuration was consumed from the WAL of one vchannel.
fn ack_request(configuration: &ReplicateConfiguration, number: u16) -> BroadcastAckRequest {
    let vchannels: Vec<String> = [0, 1].into_iter().map(pchannel_name).collect();
    let header = AlterReplicateConfigMessageHeader {
        replicate_configuration: Some(configuration.clone()),
        ..Default::default()
    };
    let broadcast = BroadcastHeader { broadcast_id: 3, vchannels, ..BroadcastHeader::default() };
    let added = [
        (message::BROADCAST_HEADER.to_owned(), message::encode_header(&broadcast)),
        (message::VCHANNEL.to_owned(), pchannel_name(number)),
        (message::REPLICATE_HEADER.to_owned(), String::new()),
    ];
    let own = message::properties(MessageType::AlterReplicateConfig, &header);
    let copy = ImmutableMessage { id: None, payload: Vec::new(), properties: own.into_iter().chain(added).collect() };
    BroadcastAckRequest { message: Some(copy), ..BroadcastAckRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_is_refused_by_name_in_both_directions() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    for asked in [configuration("by-dev", "b"), configuration("b", "by-dev")] {
        let refused = client.update_replicate_configuration(update(asked, false)).await.unwrap().into_inner();
        assert!(refused.code == 10 && refused.reason.contains("replication between clusters"), "{refused:?}");
    }
    let stored = client.get_replicate_configuration(GetReplicateConfigurationRequest {}).await.unwrap().into_inner();
    assert_eq!(stored.configuration, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secondary_rejects_changes_on_every_listener() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    let mut internal = nodes[2].rootcoord().await;
    assert_eq!(client.create_collection(new_collection("c")).await.unwrap().into_inner().code, 0);
    store_configuration(&nodes[0], configuration("b", "by-dev")).await;
    let index = CreateIndexRequest {
        collection_name: "c".into(),
        field_name: "vector".into(),
        ..CreateIndexRequest::default()
    };
    let partition = CreatePartitionRequest {
        collection_name: "c".into(),
        partition_name: "p".into(),
        ..CreatePartitionRequest::default()
    };
    let alias = CreateAliasRequest { collection_name: "c".into(), alias: "a".into(), ..CreateAliasRequest::default() };
    let database = CreateDatabaseRequest { db_name: "d".into(), ..CreateDatabaseRequest::default() };
    let role = CreateRoleRequest {
        entity: Some(RoleEntity { name: "r".into(), ..RoleEntity::default() }),
        ..CreateRoleRequest::default()
    };
    let gone = DropCollectionRequest { collection_name: "c".into(), ..DropCollectionRequest::default() };
    let answers = [
        client.create_collection(new_collection("d")).await,
        client.drop_collection(gone.clone()).await,
        client.create_partition(partition.clone()).await,
        client.create_alias(alias.clone()).await,
        client.create_database(database.clone()).await,
        client.create_index(index).await,
        client.create_role(role.clone()).await,
        internal.create_collection(new_collection("d")).await,
        internal.drop_collection(gone).await,
        internal.create_partition(partition).await,
        internal.create_alias(alias).await,
        internal.create_database(database).await,
        internal.create_role(role).await,
    ];
    for (at, answer) in answers.into_iter().enumerate() {
        assert_eq!(outcome(&answer.unwrap().into_inner()), NOT_PRIMARY, "call {at}");
    }
    let found = client.describe_collection(describe("c")).await.unwrap().into_inner();
    assert_eq!((found.status.unwrap().code, found.aliases.len()), (0, 0), "it can be read");
    let timestamp = internal.alloc_timestamp(CountedRequest { count: 1, ..Default::default() }).await.unwrap();
    assert_eq!(timestamp.into_inner().status.unwrap().code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_are_switched_by_what_comes_from_the_primary_and_by_force() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    let copy = configuration("b", "by-dev");
    let primary = ReplicateConfiguration { clusters: copy.clusters[..1].to_vec(), cross_cluster_topology: Vec::new() };
    store_configuration(&nodes[0], copy.clone()).await;
    super::problems::wait_for_problem(&nodes[0], "replication_unsupported").await;
    // An invalid configuration is rejected at once, although the primary decides on valid ones.
    let wrong = update(configuration("x", "b"), false);
    let refused = client.update_replicate_configuration(wrong).await.unwrap().into_inner();
    assert_eq!(refused.code, 1100, "{refused:?}");
    let early = client
        .update_replicate_configuration(with_short_timeout(update(primary.clone(), false)))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(early.code, 2, "{early:?}");
    assert!(early.reason.contains("has not come from the primary"), "{}", early.reason);
    // Operators send the new configuration to both clusters, and this one follows the other.
    let waiting = tokio::spawn({
        let mut client = client.clone();
        let request = update(primary.clone(), false);
        async move { client.update_replicate_configuration(request).await }
    });
    let mut logs = StreamingCoordBroadcastServiceClient::new(dial(&nodes[2].internal).await);
    logs.ack(ack_request(&primary, 0)).await.unwrap();
    let still = client.create_collection(new_collection("c")).await.unwrap().into_inner();
    assert_eq!(outcome(&still), NOT_PRIMARY, "by one of two logs");
    logs.ack(ack_request(&primary, 1)).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap().into_inner(), common::Status::default());
    assert_eq!(client.create_collection(new_collection("c")).await.unwrap().into_inner().code, 0);
    logs.ack(ack_request(&primary, 1)).await.unwrap();
    // A node reads the older configuration again whenever it opens the WAL.
    for log in 0..2 {
        logs.ack(ack_request(&copy, log)).await.unwrap();
    }
    assert_eq!(client.create_collection(new_collection("c")).await.unwrap().into_inner().code, 0);
    // The cluster is demoted again, and then promoted without the other one.
    store_configuration(&nodes[0], copy).await;
    let still = client.create_collection(new_collection("d")).await.unwrap().into_inner();
    assert_eq!(outcome(&still), NOT_PRIMARY);
    let force = UpdateReplicateConfigurationRequest { replicate_configuration: None, force_promote: true };
    for _ in 0..2 {
        let promoted = client.update_replicate_configuration(force.clone()).await.unwrap().into_inner();
        assert_eq!(promoted, common::Status::default());
    }
    assert_eq!(client.create_collection(new_collection("d")).await.unwrap().into_inner().code, 0);
    let outcome = client.get_replicate_configuration(GetReplicateConfigurationRequest {}).await.unwrap().into_inner();
    let outcome = outcome.configuration.unwrap();
    assert_eq!((outcome.clusters.len(), outcome.cross_cluster_topology.len()), (1, 0));
}
