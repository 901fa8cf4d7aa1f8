//! Indexes and segments that only Milvus 3.0 can read wait for all nodes, and then end the way back to 2.6.

use std::collections::BTreeSet;

use roost::pb::common::KeyValuePair;
use roost::pb::data::SegmentLevel;
use roost::pb::index::{self, ListIndexesRequest};
use roost::pb::milvus::CreateIndexRequest;
use roost::pb::sim::{Knobs, Power};

use super::RECOVERY;
use super::files::files_in;
use super::leader::ask;
use super::life::{Life, NAME};
use super::loaded::{copies, create_index, drop_index, have_indexes, with_scalars};
use super::operator::items;
use super::upgrade::{DATA, NEW, OLD, STREAMING};
use crate::support::client::answered;
use crate::support::config::Settings;
use crate::support::eventually;

/// Returns the id of the JSON field of `with_scalars`.
async fn json_field(life: &mut Life) -> i64 {
    let request = roost::pb::milvus::DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let fields = ask!(life, milvus.describe_collection(request)).schema.unwrap().fields;
    fields.iter().find(|field| field.name == "notes").unwrap().field_id
}

fn json_params(index_type: &str, key: &str) -> Vec<KeyValuePair> {
    let path = format!("notes[\"{key}\"]");
    let params = [("index_type", index_type), ("json_cast_type", "VARCHAR"), ("json_path", &path)];
    params.map(|(key, value)| KeyValuePair { key: key.into(), value: value.into() }).into()
}

/// Asks for AUTOINDEX on a JSON path as a proxy of 3.0 does, and returns the type that is built.
async fn automatic_json_index(life: &mut Life, key: &str) -> String {
    let mut index_params = json_params("HYBRID", key);
    index_params.push(KeyValuePair { key: "bitmap_cardinality_limit".into(), value: "100".into() });
    let request = index::CreateIndexRequest {
        collection_id: life.collection_id,
        field_id: json_field(life).await,
        index_name: key.into(),
        index_params,
        is_auto_index: true,
        ..Default::default()
    };
    ask!(life, datacoord.create_index(request));
    let request = ListIndexesRequest { collection_id: life.collection_id };
    let all = answered(life.leader.datacoord.list_indexes(request)).await.unwrap().index_infos;
    let params = all.into_iter().find(|info| info.index_name == key).unwrap().index_params;
    params.into_iter().find(|param| param.key == "index_type").unwrap().value
}

/// Returns the scalar versions of the loaded indexes of this type.
async fn scalar_versions(life: &Life, index_type: &str) -> BTreeSet<i32> {
    let indexes = copies(life).await.unwrap().into_iter().flat_map(|copy| copy.index_info.into_values());
    indexes.filter(|index| index.index_name == index_type).map(|index| index.current_scalar_index_version).collect()
}

async fn used_features(life: &Life) -> Vec<String> {
    let shown = life.ctl("node features").await;
    let used = items(&shown["features"]).iter().filter(|feature| feature["first_used_ms"] != 0);
    used.map(|feature| feature["name"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_index_versions_and_kinds_wait_for_the_last_node() {
    let settings: Settings = [("ROOST_INDEX_SCALAR_VERSION", "4".to_owned())].into_iter().collect();
    let flags = [format!("--milvus-version={NEW}"), format!("--node-version={}={OLD}", STREAMING[0])];
    let mut life = Life::begin_with_flags(settings, 10, None, &flags).await;
    life.all_registered().await;
    with_scalars(&mut life).await;
    life.index().await;
    life.insert(0..3000, 0).await;
    life.flush().await;
    life.load().await;
    create_index(&mut life, "year", "BITMAP").await;
    assert_eq!(automatic_json_index(&mut life, "early").await, "INVERTED");
    have_indexes(&life, &["IVF_FLAT", "BITMAP", "INVERTED"]).await;
    assert_eq!(scalar_versions(&life, "BITMAP").await, [3].into());
    let sorted = CreateIndexRequest {
        collection_name: NAME.into(),
        field_name: "notes".into(),
        index_name: "sorted".into(),
        extra_params: json_params("STL_SORT", "sorted"),
        ..Default::default()
    };
    let refusal = answered(life.leader.milvus.create_index(sorted.clone())).await.unwrap();
    assert!(refusal.code == 10 && refusal.reason.contains("runs 2.6.20"), "{refusal:?}");
    assert!(life.has_way_back().await);

    life.replace_nodes(&STREAMING[..1], NEW).await;
    drop_index(&mut life, "year").await;
    have_indexes(&life, &["IVF_FLAT", "INVERTED"]).await;
    create_index(&mut life, "year", "BITMAP").await;
    have_indexes(&life, &["IVF_FLAT", "BITMAP", "INVERTED"]).await;
    assert_eq!(scalar_versions(&life, "BITMAP").await, [4].into());
    assert_eq!(used_features(&life).await, ["a newer index version"]);

    ask!(life, milvus.create_index(sorted));
    assert_eq!(automatic_json_index(&mut life, "late").await, "HYBRID");
    have_indexes(&life, &["IVF_FLAT", "BITMAP", "INVERTED", "STL_SORT", "HYBRID"]).await;
    assert_eq!(used_features(&life).await.len(), 2);
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_of_storage_v3_keep_their_deletes_and_files_until_they_are_sorted() {
    let eager = ["ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS"];
    let settings: Settings = eager.into_iter().map(|name| (name, "0".to_owned())).collect();
    let mut life = Life::begin_with_flags(settings, 10, None, &[format!("--milvus-version={NEW}")]).await;
    life.index().await;
    life.load().await;
    for number in DATA {
        life.sim.power(number, Power::Stopped).await.unwrap();
    }
    for number in STREAMING {
        life.sim.turn(number, Knobs { storage_v3: true, ..Knobs::default() }).await.unwrap();
    }
    life.insert(0..3000, 0).await;
    life.flush().await;
    life.delete(0..100).await;
    life.flush().await;
    life.insert(3000..6000, 0).await;
    life.check("in storage V3").await;
    life.cluster.shows_problem("storage_format").await;
    eventually("the setting is named", RECOVERY, async || {
        life.cluster.ctl(&["problems"]).await.stdout.contains("common.storage.useLoonFFI").then_some(())
    })
    .await;
    assert!(!life.has_way_back().await);

    let root = life.store.path().to_owned();
    let manifests = || files_in(&root).into_iter().filter(|file| file.extension().is_some_and(|end| end == "avro"));
    let written: Vec<_> = manifests().collect();
    life.ctl("--timeout 60s gc run --wait").await;
    assert!(!written.is_empty() && written.iter().all(|file| file.exists()));
    assert!(life.records().await.segments.iter().any(|segment| segment.level() == SegmentLevel::L0));

    // The cure. Each streaming node takes over growing segments in that format.
    for number in STREAMING {
        life.sim.turn(number, Knobs::default()).await.unwrap();
        life.sim.replace(number, NEW).await.unwrap();
    }
    for number in DATA {
        life.sim.power(number, Power::Running).await.unwrap();
    }
    life.all_registered().await;
    life.flush().await;
    eventually("the problem is gone", RECOVERY, async || {
        let shown = life.cluster.ctl(&["problems"]).await.stdout;
        (!shown.contains("useLoonFFI")).then_some(())
    })
    .await;
    have_indexes(&life, &["IVF_FLAT"]).await;
    life.check("sorted into V2").await;
    life.end().await;
}
