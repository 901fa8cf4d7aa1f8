//! Tests that Roost reports Milvus nodes whose configured names, such as the bucket, differ from its own.

use prost::Message;
use roost::pb::common::{MessageId, WalName};
use roost::pb::data::GetFlushStateRequest;
use roost::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::state::streaming::pchannel::RecoveryCheckpoint;

use crate::support::client::channel;
use crate::support::etcd::{EtcdClient, enabled};
use crate::support::sim::Sim;
use crate::support::{Cluster, ctl, program, soon};

async fn mismatches(cluster: &Cluster, id: u64) -> Vec<String> {
    let stdout = ctl::run(&[cluster.addrs(id).internal], &["-o", "json", "problems"]).await.stdout;
    let report: serde_json::Value = serde_json::from_str(&stdout).unwrap_or_default();
    let found =
        report["problems"].as_array().into_iter().flatten().filter(|problem| problem["kind"] == "name_mismatch");
    found.map(|problem| problem["cause"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_differing_name_of_a_registered_node_is_a_problem() {
    let cluster = Cluster::start_with(1, [enabled(), vec![("ROOST_STREAMING_WAL", "pulsar".into())]].concat()).await;
    let at = cluster.addrs(1);
    let start = |(place, flags): (u64, &str)| {
        let line = format!("--register=etcd --endpoint={} --etcd-endpoint={} {flags}", at.internal, at.client);
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Sim::start(&program("roost-sim"), cluster.home(), &cluster.addrs(place).client, &arguments).unwrap()
    };
    let _nodes = [
        (5, "--nodes=1 --store-root=files --cluster-name=by-dev"),
        (6, "--nodes=0 --data-nodes=1 --store-root=file"),
        (7, "--nodes=0 --query-nodes=1 --store-root=files --bucket=milvus-bucket"),
        (8, "--nodes=0 --data-nodes=1 --cluster-name=sales"),
        (9, "--nodes=0 --data-nodes=1 --root-path=mine"),
    ]
    .map(start);
    let message_id = Some(MessageId { wal_name: WalName::Kafka.into(), ..MessageId::default() });
    let checkpoint = RecoveryCheckpoint { message_id, ..RecoveryCheckpoint::default() }.encode_to_vec();
    let key = "by-dev/meta/streamingnode-meta/wal/by-dev-rootcoord-dml_0/consume-checkpoint";
    EtcdClient::new(&at.client).put(key, checkpoint, 0).await.unwrap();

    let found = soon("five problems", async || Some(mismatches(&cluster, 1).await).filter(|all| all.len() == 5)).await;
    for cause in [
        r#"minio.rootPath is "file", but Roost's object_storage.root_path is "files""#,
        r#"minio.bucketName is "milvus-bucket""#,
        r#"msgChannel.chanNamePrefix.cluster is "sales""#,
        r#"etcd.rootPath is "mine""#,
        r#"mq.type is "kafka""#,
    ] {
        assert!(found.concat().contains(cause), "{cause}: {found:?}");
    }

    // A bucket mismatch must not mask other problems of the same node.
    let cause = found.iter().find(|cause| cause.contains("milvus-bucket")).unwrap();
    let id = cause.split(' ').find(|word| word.parse::<i64>().is_ok()).unwrap();
    cluster.ctl(&["node", "freeze", id]).await.ok();
    cluster.wait_for_problem("worker_withdrawn").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_find_its_coordinator_is_a_problem_also_at_a_follower() {
    let mut cluster = Cluster::start_with(3, enabled()).await;
    let follower = cluster.followers().await[0];
    let at = cluster.addrs(follower);
    let etcd = EtcdClient::new(&at.client);
    let found = soon("two problems", async || {
        etcd.get_prefix("mine/meta/session/mixcoord").await.ok()?;
        let mut request = tonic::Request::new(GetFlushStateRequest::default());
        request.metadata_mut().insert("cluster", "sales".parse().unwrap());
        DataCoordClient::new(channel(&at.internal)).get_flush_state(request).await.unwrap_err();
        Some(mismatches(&cluster, follower).await).filter(|all| all.len() == 2)
    })
    .await
    .concat();
    assert!(found.contains(r#"rootPath is "mine""#) && found.contains(r#"cluster is "sales""#), "{found}");
}
