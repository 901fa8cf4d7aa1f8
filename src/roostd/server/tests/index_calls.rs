//! Replays the index calls of a Milvus 2.6.20 proxy, and expects the replies of Milvus' own coordinator.

use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::index::{
    AlterIndexRequest, CreateIndexRequest, DescribeIndexRequest, DropIndexRequest, GetIndexInfoRequest,
    ListIndexesRequest,
};
use roost_state_machine::pb::milvus::{GetCompactionStateRequest, ManualCompactionRequest};

use super::*;

fn pairs(pairs: &[(&str, &str)]) -> Vec<KeyValuePair> {
    pairs.iter().map(|(key, value)| KeyValuePair { key: key.to_string(), value: value.to_string() }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_makes_describes_and_drops_indexes() {
    let nodes = cluster().await;
    nodes[0].milvus().await.create_collection(new_collection("c1")).await.unwrap();
    let described = nodes[0].rootcoord().await.describe_collection(describe("c1")).await.unwrap().into_inner();
    let collection_id = described.collection_id;
    let field_id = described.schema.unwrap().fields.iter().find(|field| field.name == "vector").unwrap().field_id;
    // This call goes through a node that does not lead.
    let mut client = DataCoordClient::new(dial(&nodes[1].internal).await);
    let create = CreateIndexRequest {
        collection_id,
        field_id,
        index_name: "v".into(),
        type_params: pairs(&[("dim", "8")]),
        index_params: pairs(&[("index_type", "HNSW"), ("metric_type", "L2"), ("M", "8"), ("efConstruction", "64")]),
        timestamp: 471220453966872577,
        user_index_params: pairs(&[("metric_type", "L2"), ("M", "8"), ("index_type", "HNSW")]),
        ..CreateIndexRequest::default()
    };
    for _ in 0..2 {
        assert_eq!(client.create_index(create.clone()).await.unwrap().into_inner(), common::Status::default());
    }
    let other = CreateIndexRequest { user_index_params: pairs(&[("index_type", "FLAT")]), ..create.clone() };
    assert_eq!(client.create_index(other).await.unwrap().into_inner().code, 1100);

    let describe = DescribeIndexRequest { collection_id, timestamp: 471220453979979777, ..Default::default() };
    let found = client.describe_index(describe.clone()).await.unwrap().into_inner();
    assert_eq!((found.status.unwrap().code, found.index_infos.len()), (0, 1));
    let info = &found.index_infos[0];
    assert_eq!((info.index_name.as_str(), info.field_id, info.state()), ("v", field_id, common::IndexState::Finished));
    assert_eq!((info.total_rows, info.min_index_version, info.max_index_version), (0, i32::MAX, i32::MIN));
    assert_eq!(info.type_params, pairs(&[("dim", "8")]));
    assert_eq!((info.index_params.len(), info.user_index_params.len()), (4, 3));
    let listed = client.list_indexes(ListIndexesRequest { collection_id }).await.unwrap().into_inner();
    assert_eq!(listed.index_infos[0].index_id, info.index_id);
    let of = GetIndexInfoRequest { collection_id, segment_i_ds: vec![7], ..Default::default() };
    let infos = client.get_index_infos(of).await.unwrap().into_inner();
    assert!(!infos.segment_info[&7].enable_index, "there is an answer for every segment");

    let both = AlterIndexRequest {
        collection_id,
        index_name: "v".into(),
        params: pairs(&[("mmap.enabled", "true")]),
        delete_keys: vec!["mmap.enabled".into()],
    };
    assert_eq!(client.alter_index(both).await.unwrap().into_inner().code, 1100);
    let compact = ManualCompactionRequest { collection_id, ..Default::default() };
    let compacted = client.manual_compaction(compact).await.unwrap().into_inner();
    assert_eq!((compacted.compaction_id, compacted.compaction_plan_count), (-1, 0));
    let state = client.get_compaction_state(GetCompactionStateRequest { compaction_id: -1 }).await.unwrap();
    assert_eq!(state.into_inner().state(), common::CompactionState::Completed);

    let drop = DropIndexRequest { collection_id, index_name: "v".into(), ..Default::default() };
    for _ in 0..2 {
        assert_eq!(client.drop_index(drop.clone()).await.unwrap().into_inner().code, 0);
    }
    assert_eq!(client.describe_index(describe).await.unwrap().into_inner().status.unwrap().code, 700);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_index_of_an_older_version_is_still_the_same_index() {
    let nodes = cluster().await;
    let mut milvus = nodes[0].milvus().await;
    let mut client = DataCoordClient::new(dial(&nodes[0].internal).await);
    let automatic = pairs(&[("index_type", "AUTOINDEX"), ("metric_type", "COSINE")]);
    for (name, index_type) in [("older", "HNSW"), ("newer", "HNSW_SQ")] {
        milvus.create_collection(new_collection(name)).await.unwrap();
        let described = nodes[0].rootcoord().await.describe_collection(describe(name)).await.unwrap().into_inner();
        let collection_id = described.collection_id;
        let field = described.schema.unwrap().fields.into_iter().find(|field| field.name == "vector").unwrap();
        if name == "older" {
            let stored = CreateIndexRequest {
                collection_id,
                field_id: field.field_id,
                type_params: field.type_params,
                index_params: pairs(&[("index_type", "HNSW"), ("metric_type", "COSINE"), ("M", "18")]),
                user_index_params: automatic.clone(),
                ..CreateIndexRequest::default()
            };
            let twice =
                CreateIndexRequest { user_index_params: [&automatic[..], &automatic].concat(), ..stored.clone() };
            let error = client.create_index(twice).await.unwrap().into_inner();
            assert_eq!(error.reason, "duplicate index_type key in userIndexParams params: invalid parameter");
            assert_eq!(client.create_index(stored).await.unwrap().into_inner().code, 0);
        }
        for extra_params in [automatic.clone(), Vec::new()] {
            let request = roost_state_machine::pb::milvus::CreateIndexRequest {
                collection_name: name.into(),
                field_name: "vector".into(),
                extra_params,
                ..Default::default()
            };
            assert_eq!(milvus.create_index(request).await.unwrap().into_inner(), common::Status::default());
        }
        let listed = client.list_indexes(ListIndexesRequest { collection_id }).await.unwrap().into_inner().index_infos;
        assert_eq!(listed.len(), 1);
        assert!(listed[0].index_params.contains(&pairs(&[("index_type", index_type)])[0]), "{listed:?}");
    }
}
