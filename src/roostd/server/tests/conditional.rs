//! Tests of conditional (`if_revision`) changes by operators through any node.

use roost_state_machine::pb::catalog;
use roost_state_machine::pb::catalog::catalog_client::CatalogClient;

use super::*;

fn create(name: &str, if_revision: Option<u64>) -> catalog::CreateCollectionRequest {
    let CreateCollectionRequest { collection_name, schema, .. } = new_collection(name);
    catalog::CreateCollectionRequest { collection_name, schema, if_revision, ..Default::default() }
}

fn alter(value: &str, if_revision: Option<u64>) -> catalog::AlterCollectionRequest {
    let properties = vec![KeyValuePair { key: "k".into(), value: value.into() }];
    catalog::AlterCollectionRequest { collection_name: "c".into(), if_revision, properties, ..Default::default() }
}

fn drop_at(if_revision: u64) -> catalog::DropCollectionRequest {
    let collection_name = "c".into();
    let if_revision = Some(if_revision);
    catalog::DropCollectionRequest { collection_name, if_revision, ..Default::default() }
}

type Operator = CatalogClient<Channel>;

/// Returns one client for each node.
async fn operators(nodes: &[TestNode]) -> [Operator; 3] {
    let mut clients = Vec::new();
    for node in nodes {
        clients.push(CatalogClient::new(dial(&node.internal).await));
    }
    clients.try_into().unwrap()
}

async fn inspect(operator: &mut Operator) -> catalog::InspectCollectionResponse {
    let request = catalog::InspectCollectionRequest { collection_name: "c".into(), ..Default::default() };
    operator.inspect_collection(request).await.unwrap().into_inner()
}

fn outcome(reply: Result<tonic::Response<common::Status>, tonic::Status>) -> (i32, String) {
    let status = reply.unwrap().into_inner();
    (status.code, status.reason)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_requires_the_expected_revision() {
    let nodes = cluster().await;
    let [mut first, mut second, mut third] = operators(&nodes).await;
    assert_eq!(outcome(second.create_collection(create("c", Some(0))).await), (0, String::new()));
    let seen = inspect(&mut third).await;
    assert_eq!((seen.state.as_str(), seen.load_percent), ("CollectionCreated", None));
    let described = seen.description.unwrap();
    assert_eq!((described.collection_name.as_str(), described.schema.unwrap().fields.len()), ("c", 4));
    let taken = format!("collection c is at revision {}, not 0: invalid parameter", seen.revision);
    assert_eq!(outcome(first.create_collection(create("c", Some(0))).await), (1100, taken));
    assert_eq!(
        outcome(first.create_collection(create("c", None)).await).0,
        0,
        "without a condition as Milvus' own call"
    );

    // Both operators saw the same state, so one of them is rejected.
    let (one, other) = tokio::join!(
        first.alter_collection(alter("1", Some(seen.revision))),
        second.alter_collection(alter("2", Some(seen.revision)))
    );
    let codes = [outcome(one).0, outcome(other).0];
    assert!(codes == [0, 1100] || codes == [1100, 0], "{codes:?}");
    let now = inspect(&mut third).await.revision;
    assert!(now > seen.revision);
    assert_eq!(outcome(third.drop_collection(drop_at(seen.revision)).await).0, 1100);
    assert_eq!(outcome(third.drop_collection(drop_at(now)).await).0, 0);
    assert_eq!(inspect(&mut first).await.status.unwrap().code, 100);

    // The collection is created again with the same name and schema, which the others never saw.
    assert_eq!(outcome(first.create_collection(create("c", Some(0))).await).0, 0);
    for old in [seen.revision, now] {
        assert_eq!(outcome(second.drop_collection(drop_at(old)).await).0, 1100);
    }
    let id = inspect(&mut second).await.description.unwrap().collection_id;
    let by_id = catalog::InspectCollectionRequest { collection_id: id, ..Default::default() };
    let found = second.inspect_collection(by_id).await.unwrap().into_inner();
    assert_eq!(found.description.unwrap().collection_name, "c");
    let nothing = catalog::InspectCollectionRequest::default();
    assert_eq!(second.inspect_collection(nothing).await.unwrap().into_inner().status.unwrap().code, 1100);
}

/// The answer to the first attempt is lost. The second attempt finds the collection changed by the first.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_call_is_not_rejected_for_its_own_effect() {
    let nodes = cluster().await;
    let [mut first, _, mut third] = operators(&nodes).await;
    outcome(first.create_collection(create("c", Some(0))).await);
    let seen = inspect(&mut first).await.revision;
    nodes[0].raft.lose_replies.store(true, Ordering::Relaxed);
    let call = tokio::spawn(async move { outcome(third.alter_collection(alter("1", Some(seen))).await) });
    let done = async {
        while inspect(&mut first).await.revision == seen {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), done).await.unwrap();
    assert!(!call.is_finished(), "nobody was answered yet");
    nodes[0].raft.lose_replies.store(false, Ordering::Relaxed);
    assert_eq!(call.await.unwrap(), (0, String::new()));
}
