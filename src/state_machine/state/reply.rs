//! The reply to a command. It is stored for copies of the request, and returned by the node that applied the command.

use serde::{Deserialize, Serialize};

use super::backup::BackupReply;
use super::broadcast::BroadcastReply;
use super::codec;
use super::collection_snapshot::SnapshotReply;
use super::garbage::GarbageReply;
use super::import::ImportReply;
use super::index::IndexReply;
use super::keyspace::KeyspaceReply;
use super::limits::MAX_KEPT_REPLY_BYTES;
use super::load::LoadReply;
use super::pchannel::PChannelReply;
use super::segment::SegmentReply;
use super::serving::ServingReply;
use super::task::TaskReply;
use super::worker::WorkerReply;
use crate::error::Rejection;

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command was rejected and changed nothing.
    Rejected(Rejection),
    /// The request is older than the kept replies of its node. It was not executed now, but may have been executed
    /// before.
    Expired,
    /// The node has too many unanswered requests. Nothing was executed: retry with the same id.
    WindowFull,
    DatabaseCreated {
        database_id: i64,
    },
    DatabaseDropped {
        database_id: i64,
    },
    CollectionCreated {
        collection_id: i64,
        /// The same collection existed already.
        existed: bool,
    },
    /// `None` if there was no collection, which is a success.
    CollectionDropped {
        collection_id: Option<i64>,
    },
    PartitionCreated {
        partition_id: i64,
        existed: bool,
    },
    /// `None` if there was no partition, which is a success.
    PartitionDropped {
        partition_id: Option<i64>,
    },
    CollectionAltered {
        collection_id: i64,
        /// False if every property had its value already.
        changed: bool,
    },
    /// The ids are `first .. first + count`.
    IdsAllocated {
        first: i64,
        count: u32,
    },
    /// The current bound, which may be higher than the requested one.
    TsoExtended {
        bound_ms: u64,
    },
    Keyspace(KeyspaceReply),
    CollectionErased {
        /// True if some parts are left for the next step.
        more: bool,
    },
    DatabaseAltered {
        database_id: i64,
        /// False if every property had its value already.
        changed: bool,
    },
    /// The alias was created or moved.
    AliasSet {
        collection_id: i64,
        /// False if the alias already belonged to this collection.
        changed: bool,
    },
    /// `None` if there was no alias, which is a success.
    AliasDropped {
        collection_id: Option<i64>,
    },
    Index(IndexReply),
    Load(LoadReply),
    /// The command succeeded, even if it changed nothing.
    AccessChanged,
    Worker(WorkerReply),
    PChannel(PChannelReply),
    Broadcast(BroadcastReply),
    Segment(SegmentReply),
    Task(TaskReply),
    Serving(ServingReply),
    Import(ImportReply),
    Garbage(GarbageReply),
    /// The alarm is cleared, or was not raised.
    Disarmed,
    Backup(BackupReply),
    SettingsChanged,
    /// The row of the import tells the rest.
    Migrated,
    OperatorChanged,
    /// The file resource was added or removed.
    FileResourceSet {
        /// False if it was there already, or missing.
        changed: bool,
    },
    CollectionSnapshot(SnapshotReply),
    /// The replicated clock has this time now.
    ClockRewound {
        now_ms: u64,
    },
}

impl Reply {
    pub fn encode(&self) -> Result<Vec<u8>, codec::Error> {
        codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Reply, codec::Error> {
        codec::decode(bytes)
    }

    /// Whether an encoded reply is a rejection, which is the first variant.
    pub(super) fn is_rejection(encoded: &[u8]) -> bool {
        encoded.starts_with(&[codec::VERSION, 0])
    }

    /// Returns a shorter reply for copies of the request if `encoded` is too long to be kept.
    pub(super) fn for_copies(&self, encoded: &[u8]) -> Option<Reply> {
        match self {
            Reply::Keyspace(KeyspaceReply::Done(_)) if encoded.len() > MAX_KEPT_REPLY_BYTES => {
                Some(Reply::Keyspace(KeyspaceReply::DoneBefore))
            }
            _ => None,
        }
    }

    /// Separates rejections from other replies.
    pub fn into_result(self) -> Result<Reply, Rejection> {
        match self {
            Reply::Rejected(rejection) => Err(rejection),
            done => Ok(done),
        }
    }
}
