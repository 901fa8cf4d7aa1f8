//! Tests that each node deletes its compacted key history locally, even after a crash.

use roost::pb::etcd::api::{CompactionRequest, HashKvRequest, RangeRequest, SnapshotRequest};

use crate::support::etcd::{EtcdClient, enabled, timed};
use crate::support::{Cluster, soon};

const VALUE_BYTES: usize = 8 << 10;
/// Enough versions of one key for a range deletion.
const PUTS: usize = 80;
/// A snapshot below this size holds only a few versions.
const SWEPT_BYTES: usize = 10 * VALUE_BYTES;

/// Overwrites a key many times, and puts and deletes another one. Returns the last revision.
async fn write(client: &EtcdClient) -> i64 {
    client.wait_ready().await;
    client.put("gone", "1", 0).await.unwrap();
    client.delete_prefix("gone").await.unwrap();
    let mut revision = 0;
    for _ in 0..PUTS {
        revision = client.put("busy", vec![7; VALUE_BYTES], 0).await.unwrap();
    }
    revision
}

async fn compact(client: &EtcdClient, revision: i64, physical: bool) {
    timed(client.kv.clone().compact(CompactionRequest { revision, physical })).await.unwrap();
}

/// Returns the size of a node's snapshot, once the node has applied all writes.
async fn snapshot_bytes(client: &EtcdClient) -> Option<usize> {
    client.get("busy").await.ok()?;
    let mut stream = timed(client.maintenance.clone().snapshot(SnapshotRequest::default())).await.ok()?;
    let mut bytes = 0;
    while let Some(message) = stream.message().await.ok()? {
        bytes += message.blob.len();
    }
    Some(bytes)
}

/// Waits until every node has deleted the history before `revision`, and checks what is left.
async fn wait_for_sweep(cluster: &Cluster, revision: i64) {
    let mut hashes = Vec::new();
    for id in cluster.ids() {
        let client = EtcdClient::new(&cluster.addrs(id).client);
        soon("the history is deleted", async || snapshot_bytes(&client).await.filter(|bytes| *bytes < SWEPT_BYTES))
            .await;
        let all = RangeRequest { key: vec![0], range_end: vec![0], revision, ..Default::default() };
        let left = timed(client.kv.clone().range(all)).await.unwrap().kvs;
        assert_eq!(
            left.iter().map(|kv| (&kv.key[..], kv.mod_revision)).collect::<Vec<_>>(),
            [(&b"busy"[..], revision)]
        );
        hashes.push(timed(client.maintenance.clone().hash_kv(HashKvRequest::default())).await.unwrap().hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_deletes_its_compacted_history_also_after_a_crash() {
    let mut cluster = Cluster::start_with(3, enabled()).await;
    let follower = cluster.followers().await[0];
    let client = EtcdClient::new(&cluster.addrs(follower).client);
    let revision = write(&client).await;
    assert!(snapshot_bytes(&client).await.unwrap() > PUTS * VALUE_BYTES);
    compact(&client, revision, true).await;
    assert!(snapshot_bytes(&client).await.unwrap() < SWEPT_BYTES, "a physical compaction waits for this node");

    let revision = write(&client).await;
    compact(&client, revision, false).await;
    cluster.kill_all();
    cluster.start_all();
    cluster.ready().await;
    client.wait_ready().await;
    // Reads of the current revision would not use the history.
    client.put("later", "", 0).await.unwrap();
    wait_for_sweep(&cluster, revision).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_snapshot_has_no_history() {
    let cluster = Cluster::start_with(1, enabled()).await;
    write(&EtcdClient::new(&cluster.addrs(1).client)).await;
    let file = cluster.home().join("state.roost");
    cluster.ctl(&["snapshot", "save", file.to_str().unwrap()]).await.ok();
    let bytes = std::fs::read(file).unwrap().len();
    assert!((2 * VALUE_BYTES..SWEPT_BYTES).contains(&bytes), "{bytes}");
}
