//! Golden bytes of every fact that is stored or sent, as the first release of format version 8 wrote them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use openraft::raft::{
    SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::*;
use crate::apply::StateHash;
use crate::snapshot::SnapshotHeader;
use crate::storage::marker::{ClusterId, Marker};
use crate::system::{Alarm, AlarmKind, NodeFacts, SystemCommand, SystemReply};
use crate::types::{CommittedLeaderId, Outcome};

fn log_id() -> LogId {
    LogId::new(CommittedLeaderId::new(3), 300)
}

fn member(number: u64) -> Member {
    let at = |port: u64| format!("n{number}:{port}");
    Member { peer: at(1), client: at(2), internal: at(3) }
}

/// The voters change from 1 and 2 to 2 and 3; node 4 is a learner.
fn changing() -> StoredMembership {
    let voters = vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])];
    let nodes: BTreeMap<u64, Member> = (1..=4).map(|number| (number, member(number))).collect();
    StoredMembership::new(Some(log_id()), openraft::Membership::new(voters, nodes).unwrap())
}

/// Checks that a fact is encoded as `golden`, and can be decoded again.
#[track_caller]
fn pinned<T: Recorded + PartialEq + Debug>(fact: T, golden: &str) {
    let bytes = encode(&fact).unwrap();
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), golden);
    assert_eq!(decode::<T>(&bytes).unwrap(), fact);
}

#[test]
fn golden_bytes_of_stored_facts() {
    pinned(log_id(), "0103fb2c01");
    pinned(None::<LogId>, "0100");
    pinned(Some(log_id()), "010103fb2c01");
    pinned(Vote::new(3, 2), "0103010200");
    pinned(Vote::new_committed(3, 2), "0103010201");
    pinned(StoredMembership::default(), "01000000");
    let members = "0401046e313a31046e313a32046e313a3302046e323a31046e323a32046e323a33\
                   03046e333a31046e333a32046e333a3304046e343a31046e343a32046e343a33";
    pinned(changing().membership().clone(), &format!("0102020102020203{members}"));
    pinned(changing(), &format!("010103fb2c0102020102020203{members}"));
}

#[test]
fn golden_bytes_of_votes() {
    let vote = Vote::new(3, 2);
    let request = VoteRequest::<TypeConfig>::new(vote, Some(log_id()));
    pinned(request.clone(), "01030102000103fb2c0100");
    let leadership_transfer_from = Some(Vote::new_committed(2, 0));
    pinned(VoteRequest { leadership_transfer_from, ..request }, "01030102000103fb2c0101");
    pinned(VoteResponse::<TypeConfig>::new(vote, Some(log_id()), true), "0103010200010103fb2c01");
}

#[test]
fn golden_bytes_of_transfers_and_snapshots() {
    let leads = Vote::new_committed(3, 2);
    pinned(TransferLeaderRequest::<TypeConfig>::new(leads, 1, Some(log_id())), "0103010201010103fb2c01");
    let refused = |why| TransferLeaderResponse::<TypeConfig>::Err(why);
    pinned(TransferLeaderResponse::<TypeConfig>::Ok(()), "0100");
    pinned(
        refused(TransferLeaderError::VoteChanged { expected: leads, actual: Vote::new(4, 1) }),
        "0101000301020104010100",
    );
    pinned(
        refused(TransferLeaderError::LogNotFlushed { expected: Some(log_id()), actual: None }),
        "0101010103fb2c0100",
    );
    pinned(SnapshotResponse::<TypeConfig>::new(leads), "0103010201");
}

#[test]
fn golden_bytes_of_answers_to_appends() {
    type Answer = Result<StreamAppendResult<TypeConfig>, String>;
    pinned(Answer::Ok(Ok(Some(log_id()))), "0100000103fb2c01");
    pinned(Answer::Ok(Ok(None)), "01000000");
    pinned(Answer::Ok(Err(StreamAppendError::Conflict(log_id()))), "0100010003fb2c01");
    pinned(Answer::Ok(Err(StreamAppendError::HigherVote(Vote::new(3, 2)))), "0100010103010200");
    pinned(Answer::Err("no".to_owned()), "0101026e6f");
}

#[test]
fn a_membership_whose_voter_has_no_address_is_refused() {
    assert!(decode::<Membership>(&[1, 1, 1, 1, 0]).is_err());
    assert!(decode::<Membership>(&[1, 1, 0, 0]).is_err());
}

#[test]
fn a_vote_without_a_candidate_is_refused() {
    assert!(decode::<Vote>(&[1, 3, 0, 0]).is_err());
}

/// Checks the same for our own types, whose format follows from their declaration.
#[track_caller]
fn unchanged<T: Serialize + DeserializeOwned + PartialEq + Debug>(fact: T, golden: &str) {
    let bytes = codec::encode(&fact).unwrap();
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), golden);
    assert_eq!(codec::decode::<T>(&bytes).unwrap(), fact);
}

#[test]
fn golden_bytes_of_our_own_facts() {
    let (node, incarnation, apply_version) = (2, 300, 8);
    let no_space = Alarm { kind: AlarmKind::NoSpace, node };
    let marker = Marker { format: 1, node_id: node, incarnation, cluster_id: Some(ClusterId(7)) };
    let header = SnapshotHeader {
        cluster_id: marker.cluster_id,
        node_id: node,
        last_log_id: Some(log_id()),
        membership: StoredMembership::default(),
        hash: StateHash::default(),
    };
    unchanged(marker, "010102fb2c010107");
    unchanged(header, "010107020103fb2c0100000000000000");
    unchanged(NodeFacts { incarnation, apply_version, retired: true }, "01fb2c010801");
    unchanged(SystemCommand::Announce { node, incarnation, apply_version }, "010002fb2c0108");
    unchanged(SystemCommand::RaiseApplyVersion { version: 9 }, "010109");
    unchanged(SystemCommand::Retire { node }, "010202");
    unchanged(SystemCommand::RaiseAlarm(no_space), "01030002");
    unchanged(SystemCommand::ClearAlarm(Alarm { kind: AlarmKind::Corrupt, node }), "01040102");
    unchanged(SystemCommand::CompareHash { at: 300, hash: StateHash::default() }, "0105fb2c0100000000");
    let enrolment =
        crate::system::Enrolment { name: "a".into(), peer: "b".into(), replaces: [1].into(), awaits_vote: true };
    unchanged(SystemCommand::Enrol { node, enrolment }, "01060201610162010101");
    let ancestor = crate::lineage::Ancestor { cluster: crate::storage::marker::ClusterId(7), epoch: Some(5) };
    let lineage = crate::lineage::Lineage { epoch: 300, is_restored: true, ancestors: vec![ancestor] };
    unchanged(SystemCommand::RecordLineage(lineage), "0107fb2c010101070105");
    unchanged(SystemReply::Refused("no".to_owned()), "0101026e6f");
    unchanged(Outcome::Replies(vec![vec![1], vec![2, 3]]), "0103020101020203");
}
