//! Tests the admin API over a real connection to an in-memory node.

use std::sync::Arc;

use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::admin::snapshot_save_chunk::Part;
use roost_state_machine::pb::admin::*;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::testing::{MemoryNode, address, member, serve};
use super::*;

async fn client(node: Arc<MemoryNode>) -> AdminClient<Channel> {
    let address = serve(node).await;
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    AdminClient::new(channel)
}

fn reason(status: &Status) -> Option<&str> {
    status.metadata().get("roost-reason").and_then(|value| value.to_str().ok())
}

#[tokio::test]
async fn a_replacement_passes_its_steps_and_a_repeated_one_is_done() {
    let node = MemoryNode::new_leader();
    let mut client = client(node.clone()).await;
    let request = MemberReplaceRequest { old_id: 3, new_id: 4, new_address: Some(address(4)), force: false };
    for expected in [&["Add", "Swap", "Remove", "Done"][..], &["Done"]] {
        let stream = client.member_replace(request.clone()).await.unwrap().into_inner();
        let phases: Vec<String> = stream.map(|progress| format!("{:?}", progress.unwrap().phase())).collect().await;
        assert_eq!(phases, expected);
    }
    let ids: Vec<u64> = node.status().unwrap().members.iter().map(|member| member.id).collect();
    assert_eq!(ids, [1, 2, 4]);
}

#[tokio::test]
async fn a_leader_that_is_to_leave_hands_over_first() {
    let node = MemoryNode::new_leader();
    let mut client = client(node.clone()).await;
    let error = client.member_remove(MemberRemoveRequest { id: 1, force: false }).await.unwrap_err();
    assert_eq!((error.code(), reason(&error)), (Code::Unavailable, Some("not-leader")));
    assert_eq!(node.status().unwrap().leader, Some(2));
    assert_eq!(node.status().unwrap().members.len(), 3);
    // Node 1 no longer leads, and names the new leader.
    let error = client.member_remove(MemberRemoveRequest { id: 3, force: false }).await.unwrap_err();
    assert!(error.message().contains("node 2 leads"), "{error}");
}

#[tokio::test]
async fn membership_changes_are_checked_and_repeatable() {
    let node = MemoryNode::new_leader();
    let mut client = client(node.clone()).await;
    let mut add = async |id, at: Option<Address>| client.member_add(MemberAddRequest { id, address: at }).await;
    assert_eq!(add(4, None).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(add(0, Some(address(4))).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(add(4, Some(address(2))).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(add(2, Some(address(4))).await.unwrap_err().code(), Code::InvalidArgument);
    let first = add(4, Some(address(4))).await.unwrap().into_inner();
    let again = add(4, Some(address(4))).await.unwrap().into_inner();
    assert_eq!((first.members.len(), first), (4, again));

    node.change(|status| status.members[3].lag_entries = Some(1_000_000));
    let error = client.member_promote(MemberPromoteRequest { id: 4, force: false }).await.unwrap_err();
    assert_eq!(reason(&error), Some("lagging"));
    node.change(|status| status.members[3].lag_entries = Some(3));
    client.member_promote(MemberPromoteRequest { id: 4, force: false }).await.unwrap();
    assert_eq!(node.status().unwrap().members[3].role(), Role::Voter);
    assert_eq!(
        client.member_promote(MemberPromoteRequest { id: 9, force: false }).await.unwrap_err().code(),
        Code::NotFound
    );
}

#[tokio::test]
async fn the_last_voter_stays() {
    let node = MemoryNode::new_leader();
    node.change(|status| status.members.truncate(1));
    let mut client = client(node).await;
    let error = client.member_remove(MemberRemoveRequest { id: 1, force: false }).await.unwrap_err();
    assert!(error.message().contains("last voter"), "{error}");
}

#[tokio::test]
async fn only_an_empty_node_is_initialized() {
    let node = MemoryNode::new_leader();
    let mut client = client(node.clone()).await;
    let members = vec![member(1, Role::Voter), member(2, Role::Voter)];
    let error = client.init(InitRequest { members: members.clone() }).await.unwrap_err();
    assert_eq!(reason(&error), Some("initialized"));
    node.change(|status| status.members.clear());
    assert!(client.init(InitRequest { members: members[1..].to_vec() }).await.is_err());
    assert!(client.init(InitRequest { members: vec![members[0].clone(), members[0].clone()] }).await.is_err());
    assert_eq!(client.init(InitRequest { members }).await.unwrap().into_inner().cluster_id, "c");
}

#[tokio::test]
async fn leadership_moves_and_the_outcome_is_reported() {
    let node = MemoryNode::new_leader();
    let mut client = client(node.clone()).await;
    let unknown = LeaderTransferRequest { to: Some(9), timeout_ms: 0 };
    assert_eq!(client.leader_transfer(unknown).await.unwrap_err().code(), Code::NotFound);
    let same = client.leader_transfer(LeaderTransferRequest { to: Some(1), timeout_ms: 0 }).await.unwrap().into_inner();
    assert_eq!((same.from, same.to, same.term), (1, 1, 5));
    let moved =
        client.leader_transfer(LeaderTransferRequest { to: Some(3), timeout_ms: 0 }).await.unwrap().into_inner();
    assert_eq!((moved.from, moved.to, moved.term), (1, 3, 6));
    let shown = client.leader_show(LeaderShowRequest {}).await.unwrap().into_inner();
    assert_eq!((shown.leader, shown.term, shown.address), (Some(3), 6, Some(address(3))));
}

#[tokio::test]
async fn a_snapshot_arrives_whole_in_bounded_chunks() {
    let node = MemoryNode::new_leader();
    let expected = node.snapshot.clone();
    let mut client = client(node).await;
    let mut stream = client.snapshot_save(SnapshotSaveRequest {}).await.unwrap().into_inner();
    let mut data = Vec::new();
    let mut end = None;
    let mut begins = 0;
    while let Some(chunk) = stream.next().await {
        match chunk.unwrap().part.unwrap() {
            Part::Begin(begin) => begins += begin.index,
            Part::Data(part) => {
                assert!(part.len() <= crate::limits::SNAPSHOT_CHUNK_BYTES);
                data.extend(part);
            }
            Part::End(found) => end = Some(found),
        }
    }
    let end = end.unwrap();
    assert_eq!((begins, end.bytes), (30, expected.len() as u64));
    assert_eq!(end.blake3, blake3::hash(&expected).as_bytes());
    assert!(data == expected);
}

#[tokio::test]
async fn a_log_tail_ends_where_the_log_ended_or_follows_it() {
    let node = MemoryNode::new_leader();
    let mut client = client(node.clone()).await;
    let request = LogTailRequest { from_index: Some(0), ..Default::default() };
    let stream = client.log_tail(request).await.unwrap().into_inner();
    let indexes: Vec<u64> = stream.map(|entry| entry.unwrap().index).collect().await;
    assert_eq!(indexes, (11..=30).collect::<Vec<_>>());
    let request = LogTailRequest { last: 1, follow: true, ..Default::default() };
    let mut stream = client.log_tail(request).await.unwrap().into_inner();
    assert_eq!(stream.next().await.unwrap().unwrap().index, 30);
    node.change(|status| status.committed_index = 31);
    assert_eq!(stream.next().await.unwrap().unwrap().index, 31);
}

#[tokio::test]
async fn alarms_are_withdrawn_by_kind_and_node() {
    let mut client = client(MemoryNode::new_leader()).await;
    let mut disarm = async |kind: &str, node_id| {
        let request = AlarmDisarmRequest { kind: kind.into(), node_id };
        client.alarm_disarm(request).await.unwrap().into_inner().alarms.len()
    };
    assert_eq!(disarm("CORRUPT", 0).await, 0);
    assert_eq!(disarm("NOSPACE", 3).await, 0);
    assert_eq!(disarm("NOSPACE", 2).await, 1);
    assert_eq!(disarm("", 0).await, 0);
}

#[tokio::test]
async fn unreachable_members_are_marked_and_affect_health() {
    let mut client = client(MemoryNode::new_leader()).await;
    let cluster = client.cluster_status(ClusterStatusRequest {}).await.unwrap().into_inner();
    let reachable: Vec<bool> = cluster.reports.iter().map(|report| report.status.is_some()).collect();
    assert_eq!((cluster.asked_node, reachable), (1, vec![true, false, false]));
    let internal = &cluster.reports[2].member.as_ref().unwrap().address.as_ref().unwrap().internal;
    assert_eq!(cluster.reports[2].error, format!("{internal}: refused"));
    let health = client.health(HealthRequest {}).await.unwrap().into_inner();
    assert_eq!((health.verdict(), health.voters_reachable), (Verdict::Unhealthy, 1));
}

#[tokio::test]
async fn a_hash_is_given_at_or_after_the_wanted_index() {
    let mut client = client(MemoryNode::new_leader()).await;
    let answer = client.state_hash(StateHashRequest { min_index: 30 }).await.unwrap().into_inner();
    assert_eq!(answer.now.unwrap().index, 30);
    let mut request = tonic::Request::new(StateHashRequest { min_index: 31 });
    request.set_timeout(std::time::Duration::from_millis(100));
    let error = client.state_hash(request).await.unwrap_err();
    assert!(matches!(error.code(), Code::FailedPrecondition | Code::Cancelled | Code::DeadlineExceeded), "{error}");
}
