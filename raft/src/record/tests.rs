//! Golden bytes of every record that is stored or sent, as the first release of format version 8 wrote them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use openraft::raft::{
    SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::*;
use crate::apply::StateHash;
use crate::snapshot::SnapshotHeader;
use crate::storage::marker::{ClusterId, DiskMarker};
use crate::system::{Alarm, AlarmKind, MemberRecord, SystemCommand, SystemReply};
use crate::types::{CommittedLeaderId, EntryOutcome};

fn log_id() -> LogId {
    LogId::new(CommittedLeaderId::new(3), 300)
}

fn member(number: u64) -> Member {
    let at = |port: u64| format!("n{number}:{port}");
    Member { peer: at(1), client: at(2), internal: at(3) }
}

/// The voters change from 1 and 2 to 2 and 3; node 4 is a learner.
fn joint_membership() -> StoredMembership {
    let voters = vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])];
    let nodes: BTreeMap<u64, Member> = (1..=4).map(|number| (number, member(number))).collect();
    StoredMembership::new(Some(log_id()), openraft::Membership::new(voters, nodes).unwrap())
}

/// Checks that a value is encoded as `golden`, and can be decoded again.
#[track_caller]
fn assert_golden<T: StableFormat + PartialEq + Debug>(value: T, golden: &str) {
    let bytes = encode(&value).unwrap();
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), golden);
    assert_eq!(decode::<T>(&bytes).unwrap(), value);
}

#[test]
fn golden_bytes_of_stored_records() {
    assert_golden(log_id(), "0103fb2c01");
    assert_golden(None::<LogId>, "0100");
    assert_golden(Some(log_id()), "010103fb2c01");
    assert_golden(Vote::new(3, 2), "0103010200");
    assert_golden(Vote::new_committed(3, 2), "0103010201");
    assert_golden(StoredMembership::default(), "01000000");
    let members = "0401046e313a31046e313a32046e313a3302046e323a31046e323a32046e323a33\
                   03046e333a31046e333a32046e333a3304046e343a31046e343a32046e343a33";
    assert_golden(joint_membership().membership().clone(), &format!("0102020102020203{members}"));
    assert_golden(joint_membership(), &format!("010103fb2c0102020102020203{members}"));
}

#[test]
fn golden_bytes_of_votes() {
    let vote = Vote::new(3, 2);
    let request = VoteRequest::<TypeConfig>::new(vote, Some(log_id()));
    assert_golden(request.clone(), "01030102000103fb2c0100");
    let leadership_transfer_from = Some(Vote::new_committed(2, 0));
    assert_golden(VoteRequest { leadership_transfer_from, ..request }, "01030102000103fb2c0101");
    assert_golden(VoteResponse::<TypeConfig>::new(vote, Some(log_id()), true), "0103010200010103fb2c01");
}

#[test]
fn golden_bytes_of_transfers_and_snapshots() {
    let leads = Vote::new_committed(3, 2);
    assert_golden(TransferLeaderRequest::<TypeConfig>::new(leads, 1, Some(log_id())), "0103010201010103fb2c01");
    let refused = |reason| TransferLeaderResponse::<TypeConfig>::Err(reason);
    assert_golden(TransferLeaderResponse::<TypeConfig>::Ok(()), "0100");
    assert_golden(
        refused(TransferLeaderError::VoteChanged { expected: leads, actual: Vote::new(4, 1) }),
        "0101000301020104010100",
    );
    assert_golden(
        refused(TransferLeaderError::LogNotFlushed { expected: Some(log_id()), actual: None }),
        "0101010103fb2c0100",
    );
    assert_golden(SnapshotResponse::<TypeConfig>::new(leads), "0103010201");
}

#[test]
fn golden_bytes_of_answers_to_appends() {
    type Answer = Result<StreamAppendResult<TypeConfig>, String>;
    assert_golden(Answer::Ok(Ok(Some(log_id()))), "0100000103fb2c01");
    assert_golden(Answer::Ok(Ok(None)), "01000000");
    assert_golden(Answer::Ok(Err(StreamAppendError::Conflict(log_id()))), "0100010003fb2c01");
    assert_golden(Answer::Ok(Err(StreamAppendError::HigherVote(Vote::new(3, 2)))), "0100010103010200");
    assert_golden(Answer::Err("no".to_owned()), "0101026e6f");
}

#[test]
fn a_membership_whose_voter_has_no_address_is_refused() {
    assert!(decode::<RaftMembership>(&[1, 1, 1, 1, 0]).is_err());
    assert!(decode::<RaftMembership>(&[1, 1, 0, 0]).is_err());
}

#[test]
fn a_vote_without_a_candidate_is_refused() {
    assert!(decode::<Vote>(&[1, 3, 0, 0]).is_err());
}

/// Checks the same for our own types, whose format follows from their declaration.
#[track_caller]
fn assert_serde_golden<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T, golden: &str) {
    let bytes = codec::encode(&value).unwrap();
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), golden);
    assert_eq!(codec::decode::<T>(&bytes).unwrap(), value);
}

#[test]
fn golden_bytes_of_our_own_types() {
    let node = 2;
    let incarnation = 300;
    let apply_version = 8;
    let no_space = Alarm { kind: AlarmKind::NoSpace, node };
    let marker = DiskMarker { format: 1, node_id: node, incarnation, cluster_id: Some(ClusterId(7)) };
    let header = SnapshotHeader {
        cluster_id: marker.cluster_id,
        node_id: node,
        last_log_id: Some(log_id()),
        membership: StoredMembership::default(),
        hash: StateHash::default(),
    };
    assert_serde_golden(marker, "010102fb2c010107");
    assert_serde_golden(header, "010107020103fb2c0100000000000000");
    assert_serde_golden(MemberRecord { incarnation, apply_version, retired: true }, "01fb2c010801");
    assert_serde_golden(SystemCommand::Announce { node, incarnation, apply_version }, "010002fb2c0108");
    assert_serde_golden(SystemCommand::RaiseApplyVersion { version: 9 }, "010109");
    assert_serde_golden(SystemCommand::Retire { node }, "010202");
    assert_serde_golden(SystemCommand::RaiseAlarm(no_space), "01030002");
    assert_serde_golden(SystemCommand::ClearAlarm(Alarm { kind: AlarmKind::Corrupt, node }), "01040102");
    assert_serde_golden(SystemCommand::CompareHash { at: 300, hash: StateHash::default() }, "0105fb2c0100000000");
    let enrolment =
        crate::system::Enrolment { name: "a".into(), peer: "b".into(), replaces: [1].into(), awaits_vote: true };
    assert_serde_golden(SystemCommand::Enrol { node, enrolment }, "01060201610162010101");
    let ancestor = crate::lineage::Ancestor { cluster: crate::storage::marker::ClusterId(7), epoch: Some(5) };
    let lineage = crate::lineage::Lineage { epoch: 300, is_restored: true, ancestors: vec![ancestor] };
    assert_serde_golden(SystemCommand::RecordLineage(lineage), "0107fb2c010101070105");
    assert_serde_golden(SystemReply::Refused("no".to_owned()), "0101026e6f");
    assert_serde_golden(EntryOutcome::Replies(vec![vec![1], vec![2, 3]]), "0103020101020203");
}
