//! Tests nodes that run a newer Milvus patch release than Roost was tested with.

use roost::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost::pb::milvus::{CreateResourceGroupRequest, GetVersionRequest, ListDatabasesRequest};
use roost::pb::rootcoord::root_coord_client::RootCoordClient;

use crate::support::client::channel;
use crate::support::etcd::enabled;
use crate::support::{Cluster, soon};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newer_patch_is_named_and_brings_its_rules() {
    let cluster = Cluster::start_with(1, enabled()).await;
    let at = cluster.addrs(1);
    let mut client = MilvusServiceClient::new(channel(&at.client));
    let group = CreateResourceGroupRequest { resource_group: "eu-west".into(), ..Default::default() };
    soon("a leader", async || (cluster.ctl(&["collection", "list"]).await.code == 0).then_some(())).await;
    assert_eq!(client.create_resource_group(group.clone()).await.unwrap().into_inner().code, 1100);

    let flags = ["--register=etcd", "--nodes=1", "--query-nodes=1", "--store-root=files", "--milvus-version=3.0.8"];
    let _nodes = cluster.start_sim(5, &flags);
    let expected = "2 of 2 nodes are healthy; version 3.0.8 is newer than 3.0.0";
    soon(expected, async || cluster.ctl(&["health"]).await.stdout.contains(expected).then_some(())).await;

    assert_eq!(client.get_version(GetVersionRequest {}).await.unwrap().into_inner().version, "3.0.8");
    assert_eq!(client.create_resource_group(group).await.unwrap().into_inner().code, 0);
    let file = cluster.home().join("schema.json");
    let create = async |key: &str| {
        let vector = serde_json::json!({ "name": "v", "type": "FloatVector", "dim": 8 });
        let schema = serde_json::json!({ "fields": [{ "name": key, "type": "Int64", "primary": true }, vector] });
        std::fs::write(&file, schema.to_string()).unwrap();
        cluster.ctl(&["collection", "create", "books", "--schema", file.to_str().unwrap()]).await
    };
    for operator in ["Like", "And", "Or", "Not", "In"] {
        create(operator).await.fails_with(1, &format!("{operator} is keyword"));
    }
    cluster.ctl(&["config", "set", "proxy.mustUsePartitionKey=true"]).await.ok();
    create("id").await.fails_with(1, "partition key must be set");
    cluster.ctl(&["config", "unset", "proxy.mustUsePartitionKey"]).await.ok();
    create("id").await.ok();
    // The WAL has its message by now.
    let events = cluster.ctl(&["event", "list", "--kind", "collection"]).await.ok().stdout;
    assert!(events.contains("created") && !events.contains("altered"), "{events}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_metadata_of_a_milvus_process_is_a_problem_until_it_is_declared_harmless() {
    let cluster = Cluster::start_with(1, enabled()).await;
    let mut rootcoord = RootCoordClient::new(channel(&cluster.addrs(1).internal));
    for keys in [&["cluster", "write-fence"][..], &["from-a-tool"]] {
        let mut request = tonic::Request::new(ListDatabasesRequest::default());
        for key in keys {
            request.metadata_mut().insert(*key, "by-dev".parse().unwrap());
        }
        rootcoord.list_databases(request).await.unwrap();
    }
    let is_reported = async |text: &str| cluster.ctl(&["problems", "-o", "json"]).await.stdout.contains(text);
    cluster.wait_for_problem("unknown_metadata").await;
    assert!(is_reported("in their calls: write-fence.").await);
    cluster.ctl(&["config", "set", "milvus.ignored_metadata=write-fence"]).await.ok();
    soon("the problem ends", async || (!is_reported("unknown_metadata").await).then_some(())).await;
}
