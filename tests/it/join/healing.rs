//! Tests that nodes rejoin the cluster after they come back with an empty disk.

use std::fs;
use std::time::Duration;

use roost::pb::milvus::CreateCollectionRequest;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use super::{ALL, bootstrap_cluster, prepare_cluster, wait_for_voters, wait_until_blocked, wipe};
use crate::http::get;
use crate::support::client::channel;
use crate::support::etcd::{EtcdClient, enabled};
use crate::support::failing_disk::FailingDisk;
use crate::support::writers::Writers;
use crate::support::{Cluster, soon};

async fn wait_for_abort(cluster: &mut Cluster, node: u64) {
    soon("the node reaches its failpoint", async || cluster.node(node).has_exited().then_some(())).await;
    assert!(cluster.log_of(node).contains("failpoint"));
    cluster.node(node).settings.retain(|(name, _)| *name != "ROOST_FAILPOINTS");
}

fn start_with_failpoint(cluster: &mut Cluster, node: u64, point: &str) {
    cluster.node(node).settings.push(("ROOST_FAILPOINTS", point.to_owned()));
    cluster.node(node).start();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_and_a_follower_replace_themselves_under_writes() {
    let mut cluster = bootstrap_cluster().await;
    cluster.transfer_to(1).await;
    let writers = Writers::start(&cluster, &[3], 1);
    let disk = cluster.node(2).data_dir();
    let old_disk = cluster.home().join("old");
    cluster.node(2).kill();
    fs::rename(&disk, &old_disk).unwrap();
    cluster.node(2).start();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, [1, 4, 3]);
    wipe(&mut cluster, 1);
    cluster.node(1).start();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, [5, 4, 3]);
    cluster.hash().await;

    cluster.node(2).settings.push(("ROOST_NODE_DATA_DIR", old_disk.display().to_string()));
    cluster.restart(2);
    let is_refused = async || get(&cluster.addrs(2).http, "/readyz").await.1.contains("was removed").then_some(());
    soon("the old disk learns of its removal", is_refused).await;

    assert_eq!(writers.errors(&[3]), Vec::<String>::new());
    let written = writers.finish().await;
    let names = cluster.client(1).names().await.unwrap();
    assert!(!written.is_empty() && written.iter().all(|name| names.contains(name)));
}

/// Opens a call that stays pending for its whole one-minute timeout, because the request body is never sent.
async fn open_call(address: String) {
    let mut request = tonic::Request::new(futures::stream::pending::<CreateCollectionRequest>());
    request.set_timeout(Duration::from_secs(60));
    let path = "/milvus.proto.milvus.MilvusService/CreateCollection".parse().unwrap();
    let mut grpc = Grpc::new(channel(&address));
    grpc.ready().await.unwrap();
    let _ = grpc.client_streaming(request, path, ProstCodec::<_, ()>::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_leader_that_meets_a_bad_sector_replaces_itself_and_waits_for_no_call() {
    let mut cluster = prepare_cluster();
    for node in ALL {
        cluster.node(node).settings.extend(enabled());
    }
    let disk = FailingDisk::attach(cluster.node(1));
    cluster.start_all();
    wait_for_voters(&cluster, &ALL).await;
    let etcd = EtcdClient::new(&cluster.addrs(1).client);
    for number in 0..20 {
        soon("a put", async || etcd.put(&format!("key/{number}"), vec![number; 16 << 10], 0).await.ok()).await;
    }
    // A restart flushes the keys to SST files, which are not cached yet.
    cluster.stop(1).await;
    cluster.node(1).start();
    wait_for_voters(&cluster, &ALL).await;
    cluster.transfer_to(1).await;
    let open = tokio::spawn(open_call(cluster.addrs(1).client));
    cluster.client(1).names().await.unwrap();

    disk.set_unreadable(true);
    etcd.get_prefix("key/").await.unwrap_err();
    let is_given_up = async || cluster.log_of(1).contains("the damaged data is set aside").then_some(());
    soon("the node gives up its disk", is_given_up).await;
    disk.set_unreadable(false);
    assert!(open.is_finished());
    assert_eq!(wait_for_voters(&cluster, &ALL).await, [4, 2, 3]);
    assert_eq!(etcd.get_prefix("key/").await.unwrap().len(), 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_asks_for_a_restart_only_if_its_failed_read_succeeds_later() {
    let mut cluster = Cluster::prepare(1, enabled());
    let disk = FailingDisk::attach(cluster.node(1));
    cluster.start_all();
    let etcd = EtcdClient::new(&cluster.addrs(1).client);
    for number in 0..20 {
        soon("a put", async || etcd.put(&format!("key/{number}"), vec![number; 16 << 10], 0).await.ok()).await;
    }
    cluster.stop(1).await;
    for (is_lasting, code) in [(false, 1), (true, 3)] {
        cluster.node(1).start();
        etcd.wait_ready().await;
        disk.set_unreadable(true);
        etcd.get_prefix("key/").await.unwrap_err();
        disk.set_unreadable(is_lasting);
        assert_eq!(cluster.node(1).wait_exit(Duration::from_secs(60)).code(), Some(code), "{}", cluster.log_of(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_read_of_the_mark_costs_no_disk() {
    let mut cluster = Cluster::prepare(1, enabled());
    let disk = FailingDisk::attach(cluster.node(1));
    cluster.start_all();
    let etcd = EtcdClient::new(&cluster.addrs(1).client);
    soon("a put", async || etcd.put("key", "value", 0).await.ok()).await;
    cluster.stop(1).await;
    disk.set_mark_unreadable(true);
    cluster.node(1).start();
    soon("the read fails", async || cluster.log_of(1).contains("reading the file again").then_some(())).await;
    disk.set_mark_unreadable(false);
    assert_eq!(cluster.node(1).wait_exit(Duration::from_secs(60)).code(), Some(1), "{}", cluster.log_of(1));
    cluster.node(1).start();
    assert!(soon("a read", async || etcd.get("key").await.ok()).await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_outlives_a_second_wipe_and_a_leader_that_dies_between_its_two_entries() {
    let mut cluster = prepare_cluster();
    start_with_failpoint(&mut cluster, 1, "joint-membership");
    cluster.node(2).start();
    cluster.node(3).start();
    wait_for_voters(&cluster, &ALL).await;
    cluster.transfer_to(1).await;
    wipe(&mut cluster, 3);
    start_with_failpoint(&mut cluster, 3, "join-before-seat");
    wait_for_abort(&mut cluster, 3).await;
    wipe(&mut cluster, 3);
    // This time the disk is kept, so the node gets the same id again.
    start_with_failpoint(&mut cluster, 3, "join-before-seat");
    wait_for_abort(&mut cluster, 3).await;
    cluster.node(3).start();
    wait_for_abort(&mut cluster, 1).await;
    cluster.node(1).start();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, [1, 2, 5]);
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_is_wiped_after_its_promise_gets_a_new_id() {
    let mut cluster = prepare_cluster();
    cluster.node(1).start();
    cluster.node(2).start();
    start_with_failpoint(&mut cluster, 3, "join-before-seat");
    wait_for_abort(&mut cluster, 3).await;
    wipe(&mut cluster, 3);
    cluster.node(3).start();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, [1, 2, 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namesake_waits_while_the_member_lives() {
    let mut cluster = bootstrap_cluster().await;
    cluster.configure_join(4, &ALL);
    cluster.node(4).settings.push(("ROOST_NODE_NAME", "roost-3".to_owned()));
    cluster.node(4).start();
    wait_until_blocked(&cluster, 4, "has the same name and is alive").await;
    assert_eq!(wait_for_voters(&cluster, &ALL).await, ALL);
    cluster.node(3).kill();
    soon("the namesake serves", async || cluster.client(4).names().await.ok()).await;
    assert!(cluster.log_of(4).contains("once that has been silent for 1s"));
    cluster.node(4).settings.pop();
    cluster.restart(4);
    assert_eq!(wait_for_voters(&cluster, &[1, 2, 4]).await, [1, 2, 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_goes_if_the_old_disk_returns_and_is_found_if_it_moves() {
    let mut cluster = bootstrap_cluster().await;
    let disk = cluster.node(3).data_dir();
    let old_disk = cluster.home().join("old");
    cluster.node(3).kill();
    fs::rename(&disk, &old_disk).unwrap();
    start_with_failpoint(&mut cluster, 3, "join-before-seat");
    wait_for_abort(&mut cluster, 3).await;
    wipe(&mut cluster, 3);
    fs::rename(&old_disk, &disk).unwrap();
    cluster.node(3).start();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, ALL);

    cluster.configure_join(4, &ALL);
    start_with_failpoint(&mut cluster, 4, "join-before-seat");
    wait_for_abort(&mut cluster, 4).await;
    cluster.configure_join(5, &ALL);
    fs::rename(cluster.node(4).data_dir(), cluster.node(5).data_dir()).unwrap();
    cluster.node(5).start();
    assert_eq!(wait_for_voters(&cluster, &[1, 2, 3, 5]).await, [1, 2, 3, 5]);
}
