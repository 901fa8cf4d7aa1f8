//! Tests that 3.0-only index formats are used only once all nodes run 3.0, and then prevent a rollback.

use std::collections::BTreeSet;

use roost::pb::common::KeyValuePair;
use roost::pb::index::{self, ListIndexesRequest};
use roost::pb::milvus::CreateIndexRequest;

use super::leader::call;
use super::life::{NAME, TestEnv};
use super::loaded::{create_index, drop_index, loaded_segments, recreate_with_scalars, wait_for_indexes};
use super::operator::items;
use super::upgrade::{NEW, OLD, STREAMING};
use crate::support::client::with_timeout;
use crate::support::config::Settings;

/// Returns the id of the JSON field that `recreate_with_scalars` adds.
async fn json_field(env: &mut TestEnv) -> i64 {
    let request = roost::pb::milvus::DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let fields = call!(env, milvus.describe_collection(request)).schema.unwrap().fields;
    fields.iter().find(|field| field.name == "notes").unwrap().field_id
}

fn json_params(index_type: &str, key: &str) -> Vec<KeyValuePair> {
    let path = format!("notes[\"{key}\"]");
    let params = [("index_type", index_type), ("json_cast_type", "VARCHAR"), ("json_path", &path)];
    params.map(|(key, value)| KeyValuePair { key: key.into(), value: value.into() }).into()
}

/// Requests AUTOINDEX on a JSON path as a 3.0 proxy does, and returns the index type that is built.
async fn automatic_json_index(env: &mut TestEnv, key: &str) -> String {
    let mut index_params = json_params("HYBRID", key);
    index_params.push(KeyValuePair { key: "bitmap_cardinality_limit".into(), value: "100".into() });
    let request = index::CreateIndexRequest {
        collection_id: env.collection_id,
        field_id: json_field(env).await,
        index_name: key.into(),
        index_params,
        is_auto_index: true,
        ..Default::default()
    };
    call!(env, datacoord.create_index(request));
    let request = ListIndexesRequest { collection_id: env.collection_id };
    let all = with_timeout(env.leader.datacoord.list_indexes(request)).await.unwrap().index_infos;
    let params = all.into_iter().find(|info| info.index_name == key).unwrap().index_params;
    params.into_iter().find(|param| param.key == "index_type").unwrap().value
}

/// Returns the scalar versions of the loaded indexes of this type.
async fn scalar_versions(env: &TestEnv, index_type: &str) -> BTreeSet<i32> {
    let indexes = loaded_segments(env).await.unwrap().into_iter().flat_map(|copy| copy.index_info.into_values());
    indexes.filter(|index| index.index_name == index_type).map(|index| index.current_scalar_index_version).collect()
}

async fn used_features(env: &TestEnv) -> Vec<String> {
    let output = env.ctl("node features").await;
    let used = items(&output["features"]).iter().filter(|feature| feature["first_used_ms"] != 0);
    used.map(|feature| feature["name"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_index_versions_and_kinds_wait_for_the_last_node() {
    let settings: Settings = [("ROOST_INDEX_SCALAR_VERSION", "4".to_owned())].into_iter().collect();
    let flags = [format!("--milvus-version={NEW}"), format!("--node-version={}={OLD}", STREAMING[0])];
    let mut env = TestEnv::start_with_flags(settings, 10, None, &flags).await;
    env.wait_all_registered().await;
    recreate_with_scalars(&mut env).await;
    env.create_index().await;
    env.insert(0..3000, 0).await;
    env.flush().await;
    env.load().await;
    create_index(&mut env, "year", "BITMAP").await;
    assert_eq!(automatic_json_index(&mut env, "early").await, "INVERTED");
    wait_for_indexes(&env, &["IVF_FLAT", "BITMAP", "INVERTED"]).await;
    assert_eq!(scalar_versions(&env, "BITMAP").await, [3].into());
    let sorted = CreateIndexRequest {
        collection_name: NAME.into(),
        field_name: "notes".into(),
        index_name: "sorted".into(),
        extra_params: json_params("STL_SORT", "sorted"),
        ..Default::default()
    };
    let error = with_timeout(env.leader.milvus.create_index(sorted.clone())).await.unwrap();
    assert!(error.code == 10 && error.reason.contains("runs 2.6.20"), "{error:?}");
    assert!(env.can_roll_back().await);

    env.replace_nodes(&STREAMING[..1], NEW).await;
    drop_index(&mut env, "year").await;
    wait_for_indexes(&env, &["IVF_FLAT", "INVERTED"]).await;
    create_index(&mut env, "year", "BITMAP").await;
    wait_for_indexes(&env, &["IVF_FLAT", "BITMAP", "INVERTED"]).await;
    assert_eq!(scalar_versions(&env, "BITMAP").await, [4].into());
    assert_eq!(used_features(&env).await, ["a newer index version"]);

    call!(env, milvus.create_index(sorted));
    assert_eq!(automatic_json_index(&mut env, "late").await, "HYBRID");
    wait_for_indexes(&env, &["IVF_FLAT", "BITMAP", "INVERTED", "STL_SORT", "HYBRID"]).await;
    assert_eq!(used_features(&env).await.len(), 2);
    env.finish().await;
}
