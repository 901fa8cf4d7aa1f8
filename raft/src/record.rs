//! Stable on-disk and wire formats for openraft's types, which may change with each openraft release. openraft's
//! `serde` feature is off, so that serializing a type without a format here fails to compile. A format may change only
//! with a new apply version (cluster-wide feature version), because of mixed-version clusters and downgrades.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::raft::{
    SnapshotResponse, StreamAppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{self, corrupt};
use crate::types::{CommittedLeaderId, LogId, Member, NodeId, RaftMembership, StoredMembership, TypeConfig, Vote};

/// Converts an openraft type to and from its stable serialized form.
pub trait StableFormat: Sized {
    type Record: Serialize + DeserializeOwned;

    fn to_record(&self) -> Self::Record;

    /// An error means that the record is damaged or forged.
    fn from_record(record: Self::Record) -> io::Result<Self>;
}

pub fn encode<T: StableFormat>(value: &T) -> io::Result<Vec<u8>> {
    codec::encode(&value.to_record())
}

pub fn decode<T: StableFormat>(bytes: &[u8]) -> io::Result<T> {
    T::from_record(codec::decode(bytes)?)
}

/// Serializes an openraft type as a field of one of our own types: `#[serde(with = "record::field")]`.
pub mod field {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::StableFormat;

    pub fn serialize<T: StableFormat, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        value.to_record().serialize(serializer)
    }

    pub fn deserialize<'de, T: StableFormat, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        T::from_record(T::Record::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

impl<T: StableFormat> StableFormat for Option<T> {
    type Record = Option<T::Record>;

    fn to_record(&self) -> Self::Record {
        self.as_ref().map(T::to_record)
    }

    fn from_record(record: Self::Record) -> io::Result<Self> {
        record.map(T::from_record).transpose()
    }
}

impl<T: StableFormat, E: StableFormat> StableFormat for Result<T, E> {
    type Record = Result<T::Record, E::Record>;

    fn to_record(&self) -> Self::Record {
        self.as_ref().map(T::to_record).map_err(E::to_record)
    }

    fn from_record(record: Self::Record) -> io::Result<Self> {
        Ok(match record {
            Ok(record) => Ok(T::from_record(record)?),
            Err(record) => Err(E::from_record(record)?),
        })
    }
}

/// Implements the trait for types that need no conversion.
macro_rules! plain {
    ($($fact:ty),*) => {$(
        impl StableFormat for $fact {
            type Record = $fact;

            fn to_record(&self) -> Self {
                self.clone()
            }

            fn from_record(record: Self) -> io::Result<Self> {
                Ok(record)
            }
        }
    )*};
}

plain!((), u64, String);

#[derive(Serialize, Deserialize)]
pub struct LogIdRecord {
    term: u64,
    index: u64,
}

impl StableFormat for LogId {
    type Record = LogIdRecord;

    fn to_record(&self) -> LogIdRecord {
        LogIdRecord { term: self.committed_leader_id().term, index: self.index() }
    }

    fn from_record(record: LogIdRecord) -> io::Result<Self> {
        Ok(LogId::new(CommittedLeaderId::new(record.term), record.index))
    }
}

#[derive(Serialize, Deserialize)]
pub struct VoteRecord {
    term: u64,
    /// Always `Some`.
    voted_for: Option<NodeId>,
    committed: bool,
}

impl StableFormat for Vote {
    type Record = VoteRecord;

    fn to_record(&self) -> VoteRecord {
        let leader = self.leader_id();
        VoteRecord { term: leader.term, voted_for: Some(leader.voted_for), committed: self.committed }
    }

    fn from_record(record: VoteRecord) -> io::Result<Self> {
        let node = record.voted_for.ok_or_else(|| corrupt("a vote without a candidate"))?;
        Ok(if record.committed { Vote::new_committed(record.term, node) } else { Vote::new(record.term, node) })
    }
}

#[derive(Serialize, Deserialize)]
pub struct MembershipRecord {
    /// Contains two sets during joint consensus.
    voters: Vec<BTreeSet<NodeId>>,
    /// Contains learners, too.
    members: BTreeMap<NodeId, Member>,
}

impl StableFormat for RaftMembership {
    type Record = MembershipRecord;

    fn to_record(&self) -> MembershipRecord {
        let members = self.nodes().map(|(node, member)| (*node, member.clone())).collect();
        MembershipRecord { voters: self.get_joint_config().clone(), members }
    }

    fn from_record(record: MembershipRecord) -> io::Result<Self> {
        if record.voters.iter().any(BTreeSet::is_empty) {
            return Err(corrupt("a membership without voters"));
        }
        RaftMembership::new(record.voters, record.members).map_err(corrupt)
    }
}

#[derive(Serialize, Deserialize)]
pub struct StoredMembershipRecord {
    log_id: Option<LogIdRecord>,
    membership: MembershipRecord,
}

impl StableFormat for StoredMembership {
    type Record = StoredMembershipRecord;

    fn to_record(&self) -> StoredMembershipRecord {
        StoredMembershipRecord { log_id: self.log_id().to_record(), membership: self.membership().to_record() }
    }

    fn from_record(record: StoredMembershipRecord) -> io::Result<Self> {
        let membership = RaftMembership::from_record(record.membership)?;
        Ok(StoredMembership::new(StableFormat::from_record(record.log_id)?, membership))
    }
}

#[derive(Serialize, Deserialize)]
pub struct VoteRequestRecord {
    vote: VoteRecord,
    last_log_id: Option<LogIdRecord>,
    leadership_transfer: bool,
}

impl StableFormat for VoteRequest<TypeConfig> {
    type Record = VoteRequestRecord;

    fn to_record(&self) -> VoteRequestRecord {
        VoteRequestRecord {
            vote: self.vote.to_record(),
            last_log_id: self.last_log_id.to_record(),
            leadership_transfer: self.leadership_transfer_from.is_some(),
        }
    }

    fn from_record(record: VoteRequestRecord) -> io::Result<Self> {
        let request = Self::new(Vote::from_record(record.vote)?, StableFormat::from_record(record.last_log_id)?);
        // The transfer comes from the previous term's leader. Node 0 is a placeholder that the voter fills in.
        let old_leader = Vote::new_committed(request.vote.leader_id.term.saturating_sub(1), 0);
        Ok(VoteRequest { leadership_transfer_from: record.leadership_transfer.then_some(old_leader), ..request })
    }
}

#[derive(Serialize, Deserialize)]
pub struct VoteResponseRecord {
    vote: VoteRecord,
    granted: bool,
    last_log_id: Option<LogIdRecord>,
}

impl StableFormat for VoteResponse<TypeConfig> {
    type Record = VoteResponseRecord;

    fn to_record(&self) -> VoteResponseRecord {
        VoteResponseRecord {
            vote: self.vote.to_record(),
            granted: self.vote_granted,
            last_log_id: self.last_log_id.to_record(),
        }
    }

    fn from_record(record: VoteResponseRecord) -> io::Result<Self> {
        let last_log_id = StableFormat::from_record(record.last_log_id)?;
        Ok(VoteResponse::new(Vote::from_record(record.vote)?, last_log_id, record.granted))
    }
}

#[derive(Serialize, Deserialize)]
pub struct TransferLeaderRecord {
    from: VoteRecord,
    to: NodeId,
    last_log_id: Option<LogIdRecord>,
}

impl StableFormat for TransferLeaderRequest<TypeConfig> {
    type Record = TransferLeaderRecord;

    fn to_record(&self) -> TransferLeaderRecord {
        TransferLeaderRecord {
            from: self.from_leader().to_record(),
            to: *self.to_node_id(),
            last_log_id: self.last_log_id().copied().to_record(),
        }
    }

    fn from_record(record: TransferLeaderRecord) -> io::Result<Self> {
        let last_log_id = StableFormat::from_record(record.last_log_id)?;
        Ok(TransferLeaderRequest::new(Vote::from_record(record.from)?, record.to, last_log_id))
    }
}

#[derive(Serialize, Deserialize)]
pub enum TransferRefusedRecord {
    VoteChanged { expected: VoteRecord, actual: VoteRecord },
    LogNotFlushed { expected: Option<LogIdRecord>, actual: Option<LogIdRecord> },
}

impl StableFormat for TransferLeaderError<TypeConfig> {
    type Record = TransferRefusedRecord;

    fn to_record(&self) -> TransferRefusedRecord {
        match self {
            TransferLeaderError::VoteChanged { expected, actual } => {
                TransferRefusedRecord::VoteChanged { expected: expected.to_record(), actual: actual.to_record() }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                TransferRefusedRecord::LogNotFlushed { expected: expected.to_record(), actual: actual.to_record() }
            }
        }
    }

    fn from_record(record: TransferRefusedRecord) -> io::Result<Self> {
        Ok(match record {
            TransferRefusedRecord::VoteChanged { expected, actual } => TransferLeaderError::VoteChanged {
                expected: Vote::from_record(expected)?,
                actual: Vote::from_record(actual)?,
            },
            TransferRefusedRecord::LogNotFlushed { expected, actual } => TransferLeaderError::LogNotFlushed {
                expected: StableFormat::from_record(expected)?,
                actual: StableFormat::from_record(actual)?,
            },
        })
    }
}

impl StableFormat for SnapshotResponse<TypeConfig> {
    type Record = VoteRecord;

    fn to_record(&self) -> VoteRecord {
        self.vote.to_record()
    }

    fn from_record(record: VoteRecord) -> io::Result<Self> {
        Ok(SnapshotResponse::new(Vote::from_record(record)?))
    }
}

#[derive(Serialize, Deserialize)]
pub enum AppendRefusedRecord {
    Conflict(LogIdRecord),
    HigherVote(VoteRecord),
}

impl StableFormat for StreamAppendError<TypeConfig> {
    type Record = AppendRefusedRecord;

    fn to_record(&self) -> AppendRefusedRecord {
        match self {
            StreamAppendError::Conflict(log_id) => AppendRefusedRecord::Conflict(log_id.to_record()),
            StreamAppendError::HigherVote(vote) => AppendRefusedRecord::HigherVote(vote.to_record()),
        }
    }

    fn from_record(record: AppendRefusedRecord) -> io::Result<Self> {
        Ok(match record {
            AppendRefusedRecord::Conflict(log_id) => StreamAppendError::Conflict(LogId::from_record(log_id)?),
            AppendRefusedRecord::HigherVote(vote) => StreamAppendError::HigherVote(Vote::from_record(vote)?),
        })
    }
}

#[cfg(test)]
mod tests;
