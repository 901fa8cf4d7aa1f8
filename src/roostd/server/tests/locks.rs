//! Tests of etcd's Lock and Election services: queue order, notifications, and cleanup after cancelled calls.

use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use roost_state_machine::pb::etcd::election::election_client::ElectionClient;
use roost_state_machine::pb::etcd::election::*;
use roost_state_machine::pb::etcd::lock::lock_client::LockClient;
use roost_state_machine::pb::etcd::lock::{LockRequest, UnlockRequest};
use tokio::task::JoinHandle;

use super::etcd::{assert_error, kv};
use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);
const NOT_LEADER: &str = "election: not leader";

async fn grant_lease(node: &TestNode, id: i64, ttl: i64) -> i64 {
    LeaseClient::new(dial(&node.client).await).lease_grant(LeaseGrantRequest { id, ttl }).await.unwrap();
    id
}

async fn revoke(node: &TestNode, id: i64) {
    LeaseClient::new(dial(&node.client).await).lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
}

/// The keys under a name, the oldest first.
async fn queue(node: &TestNode, name: &str) -> Vec<String> {
    let key = format!("{name}/").into();
    let range_end = format!("{name}0").into();
    let request = RangeRequest { key, range_end, sort_target: 2, ..RangeRequest::default() };
    let kvs = kv(node).await.range(request).await.unwrap().into_inner().kvs;
    kvs.into_iter().map(|row| String::from_utf8(row.key).unwrap()).collect()
}

async fn wait_for_queue(node: &TestNode, name: &str, keys: &[&str]) {
    let waiting = async {
        while queue(node, name).await != keys {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("the queue of {name} is not {keys:?}"));
}

/// A call that runs in the background. Its answer is the key of a lock or of a leader.
type Waiter = JoinHandle<Result<String, tonic::Status>>;

async fn wait_for_key(waiter: Waiter) -> Result<String, tonic::Status> {
    tokio::time::timeout(TIMEOUT, waiter).await.expect("its turn has come").unwrap()
}

async fn lock_within(node: &TestNode, name: &str, lease: i64, within: Option<Duration>) -> Waiter {
    let mut client = LockClient::new(dial(&node.client).await);
    let mut request = Request::new(LockRequest { name: name.into(), lease });
    if let Some(within) = within {
        request.set_timeout(within);
    }
    tokio::spawn(async move { Ok(String::from_utf8(client.lock(request).await?.into_inner().key).unwrap()) })
}

async fn lock(node: &TestNode, name: &str, lease: i64) -> Waiter {
    lock_within(node, name, lease, None).await
}

async fn unlock(node: &TestNode, key: &str) {
    LockClient::new(dial(&node.client).await).unlock(UnlockRequest { key: key.into() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_granted_in_the_order_of_the_calls() {
    let nodes = cluster().await;
    for lease in [10, 11, 12] {
        grant_lease(&nodes[0], lease, 300).await;
    }
    assert_eq!(wait_for_key(lock(&nodes[0], "door", 12).await).await.unwrap(), "door/c");
    assert_eq!(wait_for_key(lock(&nodes[1], "door", 12).await).await.unwrap(), "door/c", "one lease has it once");
    let second = lock(&nodes[1], "door", 11).await;
    wait_for_queue(&nodes[0], "door", &["door/c", "door/b"]).await;
    let third = lock(&nodes[2], "door", 10).await;
    wait_for_queue(&nodes[0], "door", &["door/c", "door/b", "door/a"]).await;
    // Another lock is independent of this queue.
    assert_eq!(wait_for_key(lock(&nodes[1], "doors", 10).await).await.unwrap(), "doors/a");
    assert!(!second.is_finished() && !third.is_finished());
    unlock(&nodes[2], "door/c").await;
    assert_eq!(wait_for_key(second).await.unwrap(), "door/b");
    assert!(!third.is_finished(), "there is one before it");
    assert_eq!(queue(&nodes[0], "door").await, ["door/b", "door/a"]);
    unlock(&nodes[0], "door/b").await;
    assert_eq!(wait_for_key(third).await.unwrap(), "door/a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_without_a_lease_gets_one_and_an_unknown_lease_is_rejected() {
    let nodes = cluster().await;
    let key = wait_for_key(lock(&nodes[1], "door", 0).await).await.unwrap();
    let lease = i64::from_str_radix(key.strip_prefix("door/").unwrap(), 16).unwrap();
    let row = kv(&nodes[0]).await.range(RangeRequest { key: key.into(), ..Default::default() }).await.unwrap();
    assert!(lease != 0 && row.into_inner().kvs[0].lease == lease);
    let refused = wait_for_key(lock(&nodes[1], "other", 77).await).await;
    assert_error(refused, Code::Unknown, "etcdserver: requested lease not found");
    assert_eq!(queue(&nodes[0], "other").await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_lease_passes_on_its_lock_and_removes_its_waiter() {
    let nodes = cluster().await;
    grant_lease(&nodes[0], 1, 2).await;
    for lease in [2, 3] {
        grant_lease(&nodes[0], lease, 300).await;
    }
    wait_for_key(lock(&nodes[0], "door", 1).await).await.unwrap();
    let second = lock(&nodes[1], "door", 2).await;
    wait_for_queue(&nodes[0], "door", &["door/1", "door/2"]).await;
    let third = lock(&nodes[2], "door", 3).await;
    wait_for_queue(&nodes[0], "door", &["door/1", "door/2", "door/3"]).await;
    revoke(&nodes[1], 2).await;
    assert_error(wait_for_key(second).await, Code::Unknown, "mutex: session is expired");
    // The first lease has two seconds and is not renewed.
    assert_eq!(wait_for_key(third).await.unwrap(), "door/3");
    assert_eq!(queue(&nodes[0], "door").await, ["door/3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_lock_leaves_the_queue() {
    let nodes = cluster().await;
    for lease in 1..=4 {
        grant_lease(&nodes[0], lease, 300).await;
    }
    wait_for_key(lock(&nodes[0], "door", 1).await).await.unwrap();
    let gone = lock(&nodes[1], "door", 2).await;
    wait_for_queue(&nodes[0], "door", &["door/1", "door/2"]).await;
    let hasty = lock_within(&nodes[2], "door", 3, Some(Duration::from_secs(2))).await;
    wait_for_queue(&nodes[0], "door", &["door/1", "door/2", "door/3"]).await;
    let error = wait_for_key(hasty).await.unwrap_err();
    // On a busy machine, the client's own deadline may pass first.
    assert!(error.message() == "etcdserver: request timed out" || error.code() == Code::Cancelled, "{error}");
    wait_for_queue(&nodes[0], "door", &["door/1", "door/2"]).await;
    let last = lock(&nodes[2], "door", 4).await;
    wait_for_queue(&nodes[0], "door", &["door/1", "door/2", "door/4"]).await;
    gone.abort();
    wait_for_queue(&nodes[0], "door", &["door/1", "door/4"]).await;
    assert!(!last.is_finished());
    unlock(&nodes[0], "door/1").await;
    assert_eq!(wait_for_key(last).await.unwrap(), "door/4");
}

async fn election(node: &TestNode) -> ElectionClient<Channel> {
    ElectionClient::new(dial(&node.client).await)
}

async fn campaign(node: &TestNode, lease: i64, value: &str) -> JoinHandle<Result<LeaderKey, tonic::Status>> {
    let mut client = election(node).await;
    let request = CampaignRequest { name: "chair".into(), lease, value: value.into() };
    tokio::spawn(async move { Ok(client.campaign(request).await?.into_inner().leader.unwrap()) })
}

async fn wait_until_elected(waiter: JoinHandle<Result<LeaderKey, tonic::Status>>) -> LeaderKey {
    tokio::time::timeout(TIMEOUT, waiter).await.expect("it is elected").unwrap().unwrap()
}

async fn proclaim(node: &TestNode, leader: &LeaderKey, value: &str) -> Result<(), tonic::Status> {
    let request = ProclaimRequest { leader: Some(leader.clone()), value: value.into() };
    election(node).await.proclaim(request).await.map(|_| ())
}

async fn resign(node: &TestNode, leader: &LeaderKey) {
    election(node).await.resign(ResignRequest { leader: Some(leader.clone()) }).await.unwrap();
}

fn leader_request() -> LeaderRequest {
    LeaderRequest { name: "chair".into() }
}

async fn leader_value(node: &TestNode) -> String {
    let kv = election(node).await.leader(leader_request()).await.unwrap().into_inner().kv.unwrap();
    format!("{} {}", String::from_utf8(kv.key).unwrap(), String::from_utf8(kv.value).unwrap())
}

async fn next_observed(stream: &mut tonic::Streaming<LeaderResponse>) -> String {
    let error = tokio::time::timeout(TIMEOUT, stream.message()).await.expect("it is told").unwrap().unwrap();
    let kv = error.kv.unwrap();
    assert!(error.header.unwrap().revision >= kv.mod_revision);
    format!("{} {}", String::from_utf8(kv.key).unwrap(), String::from_utf8(kv.value).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_follow_each_other_and_observers_see_each_of_them() {
    let nodes = cluster().await;
    for lease in 1..=3 {
        grant_lease(&nodes[0], lease, 300).await;
    }
    assert_error(election(&nodes[1]).await.leader(leader_request()).await, Code::Unknown, "election: no leader");
    // This observer starts before there is a leader.
    let mut early = election(&nodes[2]).await.observe(leader_request()).await.unwrap().into_inner();
    let first = wait_until_elected(campaign(&nodes[0], 1, "one").await).await;
    assert_eq!((first.name.as_slice(), first.key.as_slice(), first.lease), (&b"chair"[..], &b"chair/1"[..], 1));
    assert_eq!(next_observed(&mut early).await, "chair/1 one");
    let mut late = election(&nodes[1]).await.observe(leader_request()).await.unwrap().into_inner();
    assert_eq!(next_observed(&mut late).await, "chair/1 one");

    let second = campaign(&nodes[1], 2, "two").await;
    wait_for_queue(&nodes[0], "chair", &["chair/1", "chair/2"]).await;
    assert_eq!(leader_value(&nodes[2]).await, "chair/1 one");
    proclaim(&nodes[2], &first, "one again").await.unwrap();
    for observer in [&mut early, &mut late] {
        assert_eq!(next_observed(observer).await, "chair/1 one again");
    }
    // A leader that campaigns again is elected at once, with the new value.
    let again = wait_until_elected(campaign(&nodes[2], 1, "one for all").await).await;
    assert_eq!((again.key.clone(), again.rev), (first.key.clone(), first.rev));
    assert!(!second.is_finished());
    resign(&nodes[0], &first).await;
    let second = wait_until_elected(second).await;
    assert_eq!(leader_value(&nodes[0]).await, "chair/2 two");
    for observer in [&mut early, &mut late] {
        assert_eq!(next_observed(observer).await, "chair/1 one for all");
        assert_eq!(next_observed(observer).await, "chair/2 two");
    }
    // The old leader no longer leads, although its lease is alive. It cannot take anything from the new leader.
    assert_error(proclaim(&nodes[1], &first, "still me").await, Code::Unknown, NOT_LEADER);
    resign(&nodes[0], &first).await;
    assert_eq!(leader_value(&nodes[1]).await, "chair/2 two");

    // A node that leads with its old lease but a new key has a new leadership.
    let third = campaign(&nodes[0], 1, "three").await;
    wait_for_queue(&nodes[0], "chair", &["chair/2", "chair/1"]).await;
    revoke(&nodes[2], 2).await;
    let third = wait_until_elected(third).await;
    assert!(third.key == first.key && third.rev > second.rev);
    assert_error(proclaim(&nodes[1], &first, "the old key").await, Code::Unknown, NOT_LEADER);
    assert_error(proclaim(&nodes[1], &second, "no lease").await, Code::Unknown, NOT_LEADER);
    assert_eq!(next_observed(&mut early).await, "chair/1 three");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_campaign_leaves_the_queue() {
    let nodes = cluster().await;
    for lease in 1..=3 {
        grant_lease(&nodes[0], lease, 300).await;
    }
    let first = wait_until_elected(campaign(&nodes[0], 1, "one").await).await;
    let gone = campaign(&nodes[1], 2, "two").await;
    wait_for_queue(&nodes[0], "chair", &["chair/1", "chair/2"]).await;
    let stays = campaign(&nodes[2], 3, "three").await;
    wait_for_queue(&nodes[0], "chair", &["chair/1", "chair/2", "chair/3"]).await;
    gone.abort();
    wait_for_queue(&nodes[0], "chair", &["chair/1", "chair/3"]).await;
    resign(&nodes[1], &first).await;
    wait_until_elected(stays).await;
    assert_eq!(leader_value(&nodes[1]).await, "chair/3 three");
    // A waiter whose lease ends receives an error, because it does not lead.
    let waiter = campaign(&nodes[1], 1, "one").await;
    wait_for_queue(&nodes[0], "chair", &["chair/3", "chair/1"]).await;
    revoke(&nodes[0], 1).await;
    let error = tokio::time::timeout(TIMEOUT, waiter).await.unwrap().unwrap();
    assert_error(error, Code::Unknown, NOT_LEADER);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_must_be_named() {
    let nodes = cluster().await;
    let mut client = election(&nodes[1]).await;
    let missing = "\"leader\" field must be provided";
    assert_error(client.proclaim(ProclaimRequest::default()).await, Code::Unknown, missing);
    assert_error(client.resign(ResignRequest::default()).await, Code::Unknown, missing);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_survive_a_raft_leader_change() {
    let nodes = cluster().await;
    for lease in 1..=2 {
        grant_lease(&nodes[0], lease, 300).await;
    }
    wait_for_key(lock(&nodes[1], "door", 1).await).await.unwrap();
    let second = lock(&nodes[2], "door", 2).await;
    wait_for_queue(&nodes[1], "door", &["door/1", "door/2"]).await;
    elect(&nodes, 2, 2);
    assert!(!second.is_finished());
    unlock(&nodes[0], "door/1").await;
    assert_eq!(wait_for_key(second).await.unwrap(), "door/2");
}
