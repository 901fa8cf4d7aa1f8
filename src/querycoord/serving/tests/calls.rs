//! Tests of client RPCs against mock query nodes that are slow or reject actions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::pb::common::{LoadPriority, SegmentLevel};
use roost_state_machine::pb::milvus::{
    DescribeResourceGroupRequest, GetLoadingProgressRequest, GetQuerySegmentInfoRequest, GetReplicasRequest,
    LoadCollectionRequest, LoadPartitionsRequest,
};
use roost_state_machine::pb::query::{AnalyzerInfo, LoadScope, ShowPartitionsRequest};
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::state::engine::tables;
use roost_state_machine::state::serving::CreateResourceGroup;
use roost_state_machine::state::testing::{TS, create_partition, field, index_command, load_command};
use roost_state_machine::state::*;
use tonic::Request;

use super::fixture::{Fixture, until};

const NAME: &str = "books";

pub fn call(timeout: Duration) -> Call {
    static SEQUENCE: AtomicU64 = AtomicU64::new(1);
    let request = RequestId { node: 9, boot: 1, sequence: SEQUENCE.fetch_add(1, Ordering::Relaxed), acked_below: 0 };
    Call { request: Some(request), principal: String::new(), source: String::new(), deadline: Instant::now() + timeout }
}

pub fn context<T>(message: T) -> CallContext<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(call(Duration::from_secs(20)));
    CallContext::from_request(request).unwrap()
}

impl Fixture {
    pub async fn loaded_with(segment: i64) -> Self {
        let fixture = Fixture::new().await;
        fixture.flush(segment, 10);
        fixture.load().await;
        until("loaded", || fixture.search() == Some(10)).await;
        fixture
    }

    /// Waits until the nodes are in their group, as a client's load requires.
    pub async fn wait_for_placement(&self) {
        until("placed", || self.view(|view| view.resource_groups().unwrap()[DEFAULT_GROUP].nodes.len() == 2)).await;
    }

    fn stall_reason(&self) -> String {
        self.querycoord.serving.cache.stall_reason(self.collection.id).unwrap_or_default()
    }

    pub async fn progress(&self, partitions: &[&str]) -> Result<(i64, i64), String> {
        let partition_names = partitions.iter().map(ToString::to_string).collect();
        let request = GetLoadingProgressRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
        let response = self.querycoord.loading_progress(&context(request)).await.map_err(|error| error.to_string())?;
        Ok((response.progress, response.refresh_progress))
    }

    async fn listed_segments(&self) -> Vec<i64> {
        let request = GetQuerySegmentInfoRequest { collection_name: NAME.into(), ..Default::default() };
        self.querycoord.segments(&context(request)).await.unwrap().infos.iter().map(|info| info.segment_id).collect()
    }

    /// Adds a field without a WAL message, because the fixture has no WAL writer.
    fn add_field(&self, added: FieldSchema) {
        let mut row = self.collection.clone();
        let mut schema = row.decoded_schema().unwrap();
        schema.fields.push(added);
        row.schema = prost::Message::encode_to_vec(&schema);
        self.raft.write(|txn| {
            tables::COLLECTIONS.put(txn, &row.id, &row);
            Vec::new()
        });
    }

    pub fn loads_with(&self, scope: LoadScope) -> usize {
        self.nodes.load_requests.lock().iter().filter(|request| request.load_scope() == scope).count()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_without_a_position_says_so() {
    let fixture = Fixture::new().await;
    fixture.raft.write(|txn| {
        tables::CHECKPOINTS.delete(txn, &fixture.vchannel());
        Vec::new()
    });
    fixture.load().await;
    until("a reason", || fixture.stall_reason().contains("reported a WAL position")).await;
    assert!(
        fixture.querycoord.loads(&context(()).call, None).await.unwrap()[0].error.contains("reported a WAL position")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncation_waits_for_a_slow_delegator() {
    let fixture = Fixture::loaded_with(1001).await;
    let truncated = async |seconds| {
        fixture.querycoord.wait_for_truncation(&call(Duration::from_secs(seconds)), fixture.collection.id).await
    };
    let held = fixture.nodes.syncs.lock().await;
    fixture.drop_silently(1001);
    assert!(truncated(1).await.unwrap_err().to_string().contains("until node 1 has heard of it"));
    assert_eq!(fixture.search(), Some(10));
    drop(held);
    truncated(20).await.unwrap();
    assert_eq!(fixture.search(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_and_the_list_of_segments_follow_the_delegator() {
    let fixture = Fixture::loaded_with(1001).await;
    let held = fixture.nodes.loads.lock().await;
    fixture.drop_silently(1001);
    fixture.flush(1002, 7);
    let request = LoadCollectionRequest { collection_name: NAME.into(), refresh: true, ..Default::default() };
    fixture.querycoord.load_collection(&context(request)).await.unwrap();
    assert_eq!(fixture.progress(&[]).await, Ok((100, 0)));
    assert_eq!(fixture.listed_segments().await, [1001], "its successor is not searched yet");
    drop(held);
    until("refreshed", || fixture.querycoord.serving.cache.is_refreshed(fixture.collection.id)).await;
    assert_eq!(fixture.progress(&[]).await, Ok((100, 100)));
    assert_eq!(fixture.search(), Some(7));
    assert_eq!(fixture.listed_segments().await, [1002]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_does_not_take_over_the_data_of_the_one_before() {
    let fixture = Fixture::loaded_with(1001).await;
    let held = fixture.nodes.unwatches.lock().await;
    let collection_id = fixture.collection.id;
    fixture.run(Command::Load(LoadCommand::ReleaseCollection(ReleaseCollection { collection_id }))).await;
    let again = LoadCollection { replicas: vec![DEFAULT_GROUP.into()], ts: TS + 1, ..load_command(collection_id) };
    fixture.run(Command::Load(LoadCommand::Collection(again))).await;
    until("it waits", || fixture.stall_reason().contains("previous load")).await;
    assert!(!fixture.is_loaded());
    drop(held);
    until("loaded", || fixture.is_loaded() && fixture.search() == Some(10)).await;
    assert_eq!(fixture.loads_with(LoadScope::Full), 2);
    assert_eq!(fixture.take_calls().iter().filter(|call| *call == "1 watch").count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_has_the_priority_of_its_request() {
    let fixture = Fixture::new().await;
    fixture.wait_for_placement().await;
    fixture.flush(1001, 10);
    let load_params = [("load_priority".to_owned(), "low".to_owned())].into();
    let request = LoadCollectionRequest { collection_name: NAME.into(), load_params, ..Default::default() };
    fixture.querycoord.load_collection(&context(request)).await.unwrap();
    until("loaded", || fixture.is_loaded()).await;
    assert_eq!(fixture.nodes.load_requests.lock()[0].infos[0].priority(), LoadPriority::Low);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_partition_load_is_aborted_with_the_reason() {
    let fixture = Fixture::with_load_timeout(Duration::from_secs(3)).await;
    fixture.wait_for_placement().await;
    fixture.run(create_partition(NAME, "damaged")).await;
    fixture.flush_into("damaged", SegmentLevel::L1, 1001, 10);
    fixture.nodes.broken.lock().insert(1001);
    let load = async |partition: &str| {
        let partition_names = vec![partition.to_owned()];
        let request = LoadPartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
        fixture.querycoord.load_partitions(&context(request)).await.unwrap();
    };
    let unloaded = ShowPartitionsRequest { collection_id: fixture.collection.id, ..Default::default() };
    assert_eq!(fixture.querycoord.show_partitions(&context(unloaded)).await.unwrap().partition_i_ds, [0; 0]);
    load(DEFAULT_PARTITION).await;
    until("loaded", || fixture.is_loaded()).await;
    load("damaged").await;
    fixture.flush(1002, 20);
    until("the other partition goes on", || fixture.search() == Some(20)).await;
    assert!(fixture.progress(&["damaged"]).await.unwrap_err().contains("the file is damaged"));
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_that_nodes_ignore_hold_nothing_up() {
    let fixture = Fixture::new().await;
    fixture.add_field(field(102, "notes", DataType::Json));
    fixture.flush(1001, 10);
    let replicas = vec![DEFAULT_GROUP.into()];
    let fields = vec![100, 101, 102];
    let load = LoadCollection { replicas, fields, ..load_command(fixture.collection.id) };
    fixture.run(Command::Load(LoadCommand::Collection(load))).await;
    until("loaded", || fixture.search() == Some(10)).await;
    let files = roost_state_machine::pb::store::SegmentFiles {
        json_stats: [(102, Default::default())].into(),
        ..Default::default()
    };
    fixture.raft.write(|txn| {
        tables::SEGMENT_FILES.put(txn, &1001, &files);
        vec![Event::SegmentsChanged { collection_id: fixture.collection.id }]
    });
    until("ordered again", || fixture.loads_with(LoadScope::Stats) >= 2).await;
    until("settled", || fixture.querycoord.serving.cache.is_settled(fixture.collection.id)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_learn_the_index_of_a_vector_field_that_was_added() {
    let fixture = Fixture::loaded_with(1001).await;
    fixture.add_field(field(102, "image", DataType::FloatVector));
    let index = CreateIndex { ts: TS + 1, ..index_command(fixture.collection.id, 102, "image") };
    fixture.run(Command::Index(IndexCommand::Create(index))).await;
    until("the delegator and the worker are told", || {
        let requests = fixture.nodes.load_requests.lock();
        requests.iter().filter(|request| !request.need_transfer && request.index_info_list.len() == 2).count() == 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_another_group_is_counted_while_it_serves_a_replica() {
    let fixture = Fixture::loaded_with(1001).await;
    let name = "empty".to_owned();
    let config = GroupConfig::default();
    fixture.run(Command::Serving(ServingCommand::CreateGroup(CreateResourceGroup { name, config }))).await;
    let collection_id = fixture.collection.id;
    let change = ChangeReplicas { collection_id, groups: vec!["empty".into()], ts: TS + 1 };
    fixture.run(Command::Serving(ServingCommand::ChangeReplicas(change))).await;
    let group = async |name: &str| {
        let request = DescribeResourceGroupRequest { resource_group: name.into(), ..Default::default() };
        let group = fixture.querycoord.describe_group(&context(request)).await.unwrap().resource_group.unwrap();
        (group.num_outgoing_node.get(NAME).copied(), group.num_incoming_node.get(NAME).copied())
    };
    assert_eq!(group("empty").await, (Some(1), None));
    assert_eq!(group(DEFAULT_GROUP).await, (None, Some(1)));
    let replicas =
        fixture.querycoord.replicas(&context(GetReplicasRequest { collection_id, ..Default::default() })).await;
    assert_eq!(replicas.unwrap().replicas[0].num_outbound_node, [(DEFAULT_GROUP.to_owned(), 1)].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_streaming_node_does_not_block_analyzer_validation() {
    let mut fixture = Fixture::new().await;
    let metastore = fixture.querycoord.metastore.clone();
    let check = async |params: &str, seconds| {
        let call = call(Duration::from_secs(seconds));
        let infos = vec![AnalyzerInfo { params: params.into(), ..Default::default() }];
        let result = crate::validate_analyzers(&metastore, &"by-dev".into(), &call, infos).await;
        assert!(Instant::now() < call.deadline, "no time is left for the change");
        result
    };
    let special = r#"{"tokenizer": {"type": "lindera"}}"#;
    fixture.nodes.hung.lock().insert(1);
    check(r#"{"type": "standard"}"#, 4).await.unwrap();
    assert!(check(special, 4).await.unwrap_err().to_string().contains("no node can check analyzers"));
    fixture.start(4, true).await;
    check(special, 9).await.unwrap();
}
