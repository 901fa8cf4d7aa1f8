//! Tests that index, load and resource group calls match Milvus 2.6.20 in error codes, messages and validation order.

use super::*;

/// Returns the status code and message of a reply.
macro_rules! outcome {
    ($client:ident.$call:ident($($request:tt)*)) => {{
        let answer = $client.$call($($request)*).await.unwrap().into_inner();
        Status::from(answer).outcome()
    }};
}

struct Status(common::Status);

impl Status {
    fn outcome(self) -> (i32, String) {
        (self.0.code, self.0.reason)
    }
}

impl From<common::Status> for Status {
    fn from(status: common::Status) -> Self {
        Self(status)
    }
}

macro_rules! answers {
    ($($answer:ty),*) => { $(
        impl From<$answer> for Status {
            fn from(answer: $answer) -> Self {
                Self(answer.status.unwrap())
            }
        }
    )* };
}

answers!(
    DescribeIndexResponse,
    DescribeResourceGroupResponse,
    FlushResponse,
    GetLoadingProgressResponse,
    GetLoadStateResponse,
    GetReplicasResponse,
    ManualCompactionResponse
);

fn success() -> (i32, String) {
    (0, String::new())
}

fn text(code: i32, text: &str) -> (i32, String) {
    (code, text.to_owned())
}

fn invalid(detail: &str) -> (i32, String) {
    (1100, format!("{detail}: invalid parameter"))
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<KeyValuePair> {
    pairs.iter().map(|(key, value)| KeyValuePair { key: key.to_string(), value: value.to_string() }).collect()
}

pub(super) fn create_index(collection: &str, field: &str, name: &str, params: &[(&str, &str)]) -> CreateIndexRequest {
    let collection_name = collection.into();
    let field_name = field.into();
    let index_name = name.into();
    CreateIndexRequest { collection_name, field_name, index_name, extra_params: pairs(params), ..Default::default() }
}

fn describe_index(collection: &str, name: &str) -> DescribeIndexRequest {
    let collection_name = collection.into();
    let index_name = name.into();
    DescribeIndexRequest { collection_name, index_name, ..Default::default() }
}

fn alter_index(collection: &str, name: &str, params: &[(&str, &str)]) -> AlterIndexRequest {
    let collection_name = collection.into();
    let index_name = name.into();
    AlterIndexRequest { collection_name, index_name, extra_params: pairs(params), ..Default::default() }
}

fn drop_index(collection: &str, name: &str) -> DropIndexRequest {
    DropIndexRequest { collection_name: collection.into(), index_name: name.into(), ..Default::default() }
}

pub(super) fn load(collection: &str) -> LoadCollectionRequest {
    LoadCollectionRequest { collection_name: collection.into(), replica_number: 1, ..Default::default() }
}

fn load_partitions(collection: &str, partitions: &[&str]) -> LoadPartitionsRequest {
    let partition_names = partitions.iter().map(ToString::to_string).collect();
    LoadPartitionsRequest { collection_name: collection.into(), partition_names, ..Default::default() }
}

fn progress(collection: &str, partitions: &[&str]) -> GetLoadingProgressRequest {
    let partition_names = partitions.iter().map(ToString::to_string).collect();
    GetLoadingProgressRequest { collection_name: collection.into(), partition_names, ..Default::default() }
}

fn load_state(collection: &str, partitions: &[&str]) -> GetLoadStateRequest {
    let partition_names = partitions.iter().map(ToString::to_string).collect();
    GetLoadStateRequest { collection_name: collection.into(), partition_names, ..Default::default() }
}

const MMAP_ENABLED: &[(&str, &str)] = &[("mmap.enabled", "true")];

#[tokio::test(flavor = "multi_thread")]
async fn index_calls_check_the_request_in_milvus_order() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    let mut with_keys = new_collection("c");
    let mut declared = CollectionSchema::decode(with_keys.schema.as_slice()).unwrap();
    declared.enable_dynamic_field = true;
    with_keys.schema = declared.encode_to_vec();
    assert_eq!(outcome!(client.create_collection(with_keys)), success());

    let absent = |name: &str| text(100, &format!("collection not found[database=default][collection={name}]"));
    // Some calls validate the name of the collection, others only look it up.
    assert_eq!(outcome!(client.create_index(create_index("a b", "vector", "", &[]))), absent("a b"));
    assert_eq!(outcome!(client.drop_index(drop_index("a b", ""))), absent("a b"));
    assert_eq!(outcome!(client.describe_index(describe_index("a b", ""))).0, 1100);
    // The collection is looked up before the name of the index is checked.
    assert_eq!(outcome!(client.create_index(create_index("none", "vector", "1", &[]))), absent("none"));
    assert!(
        outcome!(client.create_index(create_index("c", "nowhere", "1", &[]))).1.starts_with("Invalid index name: 1")
    );
    assert_eq!(outcome!(client.describe_index(describe_index("c", ""))), text(700, "index not found[collection=c]"));
    assert_eq!(outcome!(client.describe_index(describe_index("c", "x"))), text(700, "index not found[indexName=x]"));
    // The parameters are checked before the collection is looked up.
    let fixed = invalid("M is not a configable index property");
    assert_eq!(outcome!(client.alter_index(alter_index("none", "x", &[("M", "9")]))), fixed);
    assert_eq!(outcome!(client.alter_index(alter_index("none", "", MMAP_ENABLED))), absent("none"));
    assert_eq!(outcome!(client.alter_index(alter_index("c", "", MMAP_ENABLED))), invalid("index name is empty"));
    assert_eq!(
        outcome!(client.alter_index(alter_index("c", "x", MMAP_ENABLED))),
        text(700, "index not found[indexName=x]")
    );

    let params = [("index_type", "INVERTED"), ("json_cast_type", "double"), ("json_path", "color")];
    let padded = format!("by_color{}", " ".repeat(1 << 20));
    assert_eq!(outcome!(client.create_index(create_index("c", "color", &padded, &params))).0, 1102);
    assert_eq!(outcome!(client.create_index(create_index("c", "color", "by_color", &params))), success());
    assert_eq!(outcome!(client.create_index(create_index("c", "vector", "", &[]))), success());
    let described = client.describe_index(describe_index("c", "")).await.unwrap().into_inner();
    let mut names: Vec<(String, String)> =
        described.index_descriptions.into_iter().map(|index| (index.index_name, index.field_name)).collect();
    names.sort();
    let expected = [("by_color", "color"), ("vector", "vector")].map(|(name, field)| (name.into(), field.into()));
    assert_eq!(names, expected, "a key of the dynamic field is shown as a field");
    for _ in 0..2 {
        assert_eq!(outcome!(client.drop_index(drop_index("c", "by_color"))), success(), "dropping again is a success");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn load_calls_check_the_request_in_milvus_order() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    assert_eq!(outcome!(client.create_collection(new_collection("c"))), success());
    // The indexes are checked before the partitions.
    let bare = text(700, "index not found[collection=c]");
    assert_eq!(outcome!(client.load_collection(load("c"))), bare);
    assert_eq!(outcome!(client.load_partitions(load_partitions("c", &["p"]))), bare);
    assert_eq!(outcome!(client.create_index(create_index("c", "vector", "", &[]))), success());
    let missing = text(200, "partition not found[partition=p]");
    assert_eq!(outcome!(client.load_partitions(load_partitions("c", &["p"]))), missing);
    let none = invalid("failed to load partition, due to no partition specified");
    assert_eq!(outcome!(client.load_partitions(load_partitions("c", &[]))), none);

    // Only coordinator errors are prefixed with the name of the proxy's call.
    let elsewhere = |call: &str| text(300, &format!("{call}resource group not found[rg=g]"));
    let grouped = LoadCollectionRequest { resource_groups: vec!["g".into()], ..load("c") };
    assert_eq!(outcome!(client.load_collection(grouped)), elsewhere("call query coordinator LoadCollection: "));
    let grouped = LoadPartitionsRequest { resource_groups: vec!["g".into()], ..load_partitions("c", &["_default"]) };
    assert_eq!(outcome!(client.load_partitions(grouped)), elsewhere(""));
    // An invalid group name is rejected before the replica count is checked and the name is cloned per replica.
    let grouped = LoadCollectionRequest { resource_groups: vec!["g".repeat(256)], replica_number: 129, ..load("c") };
    assert_eq!(outcome!(client.load_collection(grouped)).0, 300);

    let state = client.get_load_state(load_state("c", &[])).await.unwrap().into_inner();
    assert_eq!((state.status.unwrap().code, state.state), (0, common::LoadState::NotLoad.into()));
    assert_eq!(outcome!(client.get_loading_progress(progress("c", &[]))).0, 101);
    assert_eq!(outcome!(client.load_collection(load("c"))), success());
    assert_eq!(outcome!(client.get_load_state(load_state("c", &["p"]))), missing);
    let described = client.describe_collection(describe("c")).await.unwrap().into_inner();
    let loaded = format!("vector index cannot be dropped on loaded collection: {}", described.collection_id);
    assert_eq!(outcome!(client.drop_index(drop_index("c", "vector"))), invalid(&loaded));
    let text_of_alter = "can't alter index on loaded collection, please release the collection first: collection \
                         already loaded[collection=c]";
    assert_eq!(outcome!(client.alter_index(alter_index("c", "vector", MMAP_ENABLED))), text(104, text_of_alter));
    // Replicas are looked up by id without a check of the collection, as compactions are.
    let unknown = GetReplicasRequest { collection_id: 5, ..Default::default() };
    assert_eq!(outcome!(client.get_replicas(unknown)), success());
    let unknown = ManualCompactionRequest { collection_id: 5, ..Default::default() };
    assert_eq!(outcome!(client.manual_compaction(unknown)), success());
    let missing = FlushRequest { collection_names: vec!["none".into()], ..Default::default() };
    assert_eq!(outcome!(client.flush(missing)), text(100, "collection not found[database=default][collection=none]"));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_move_of_segments_that_exist_is_rejected() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    let balance = |name: &str| LoadBalanceRequest { collection_name: name.into(), ..Default::default() };
    let absent = text(100, "collection not found[database=default][collection=none]");
    assert_eq!(outcome!(client.load_balance(balance("none"))), absent);
    assert_eq!(outcome!(client.create_collection(new_collection("c"))), success());
    let described = client.describe_collection(describe("c")).await.unwrap().into_inner();
    let unloaded = format!("collection not fully loaded[collection={}]", described.collection_id);
    assert_eq!(outcome!(client.load_balance(balance("c"))), text(103, &unloaded));
}

#[tokio::test(flavor = "multi_thread")]
async fn resource_groups_have_milvus_rules() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    let create = |name: &str| CreateResourceGroupRequest { resource_group: name.into(), ..Default::default() };
    let describe = |name: &str| DescribeResourceGroupRequest { resource_group: name.into(), ..Default::default() };
    let drop = |name: &str| DropResourceGroupRequest { resource_group: name.into(), ..Default::default() };
    let long = "x".repeat(256);
    for (name, reason) in [
        ("1a", "the first character of a resource group name must be an underscore or letter"),
        ("a b", "resource group name can only contain numbers, letters and underscores"),
        (long.as_str(), "the length of a resource group name must be less than 255 characters"),
    ] {
        let expected = invalid(&format!("Invalid resource group name {name}. {reason}"));
        assert_eq!(outcome!(client.create_resource_group(create(name))), expected);
        // Other calls only look the name up.
        let missing = text(300, &format!("resource group not found[rg={name}]"));
        assert_eq!(outcome!(client.describe_resource_group(describe(name))), missing);
        assert_eq!(outcome!(client.drop_resource_group(drop(name))), success());
    }
    for name in ["z", "a", "a"] {
        assert_eq!(outcome!(client.create_resource_group(create(name))), success(), "{name}");
    }
    let listed = client.list_resource_groups(ListResourceGroupsRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.resource_groups, ["__default_resource_group", "z", "a"], "the oldest is first");

    let transfer = |from: &str, to: &str, num_node| TransferNodeRequest {
        source_resource_group: from.into(),
        target_resource_group: to.into(),
        num_node,
        ..TransferNodeRequest::default()
    };
    let same = "source resource group and target resource group should not be the same, resource group: a";
    assert_eq!(outcome!(client.transfer_node(transfer("a", "a", 0))), invalid(same));
    let nothing = text(1100, "invalid parameter[expected=NumNode > 0][actual=invalid NumNode 0]");
    assert_eq!(outcome!(client.transfer_node(transfer("a", "none", 0))), nothing);
    let lack = text(304, "resource group node not enough[rg=a][currentNodeNum=0][expectedNodeNum=9]");
    assert_eq!(outcome!(client.transfer_node(transfer("a", "z", 9))), lack);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_milvus_does_not_serve_get_its_texts() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    let replicated = client.replicate_message(ReplicateMessageRequest::default()).await.unwrap().into_inner();
    assert_eq!(replicated.status.unwrap().code, 2);
    let dummy = client.dummy(DummyRequest::default()).await.unwrap().into_inner();
    assert_eq!(dummy.response, r#"{"status": "fail"}"#);
    let version = client.get_version(GetVersionRequest {}).await.unwrap().into_inner();
    assert_eq!(version.version, roost_milvus::MILVUS_VERSION);
    let flushed = client.get_flush_all_state(GetFlushAllStateRequest::default()).await.unwrap().into_inner();
    assert_eq!(flushed.status.unwrap().code, 0);
}
