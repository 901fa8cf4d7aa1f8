//! The reply to a command. The node that applied the command returns it, and it is stored to answer duplicate requests.

use super::codec;
use super::codec::CodecError;
use super::limits::MAX_STORED_REPLY_BYTES;
use super::registry::replies;
use crate::error::Rejection;
use crate::state::catalog::index::IndexReply;
use crate::state::cluster::backup::BackupReply;
use crate::state::cluster::worker::WorkerReply;
use crate::state::data::collection_snapshot::SnapshotReply;
use crate::state::data::garbage::GarbageReply;
use crate::state::data::import::ImportReply;
use crate::state::data::segment::SegmentReply;
use crate::state::data::task::TaskReply;
use crate::state::keyspace::KeyspaceReply;
use crate::state::serving::ServingReply;
use crate::state::serving::load::LoadReply;
use crate::state::streaming::broadcast::BroadcastReply;
use crate::state::streaming::pchannel::PChannelReply;

replies! {
    /// Any reply, as it is stored and sent. A row is one reply, or a subject with a registry of its own.
    pub enum Reply {
        /// The command was rejected and changed nothing.
        0 => Rejected(Rejection),
        /// The request is too old to be deduplicated. It was not executed now, but may have been earlier.
        1 => Expired,
        /// The node has too many outstanding requests. Nothing was executed: retry with the same id.
        2 => WindowFull,
        3 => DatabaseCreated {
            database_id: i64,
        },
        4 => DatabaseDropped {
            database_id: i64,
        },
        5 => CollectionCreated {
            collection_id: i64,
            /// The same collection existed already.
            existed: bool,
        },
        /// `None` if there was no collection, which is a success.
        6 => CollectionDropped {
            collection_id: Option<i64>,
        },
        7 => PartitionCreated {
            partition_id: i64,
            existed: bool,
        },
        /// `None` if there was no partition, which is a success.
        8 => PartitionDropped {
            partition_id: Option<i64>,
        },
        9 => CollectionAltered {
            collection_id: i64,
            /// False if every property had its value already.
            changed: bool,
        },
        /// The ids are `first .. first + count`.
        10 => IdsAllocated {
            first: i64,
            count: u32,
        },
        /// The current upper bound on timestamps, which may be higher than the requested bound.
        11 => TsoExtended {
            bound_ms: u64,
        },
        12 => Keyspace(KeyspaceReply),
        13 => CollectionErased {
            /// True if more of the dropped collection's metadata remains, so the command must be repeated.
            more: bool,
        },
        14 => DatabaseAltered {
            database_id: i64,
            /// False if every property had its value already.
            changed: bool,
        },
        /// The alias was created or moved.
        15 => AliasSet {
            collection_id: i64,
            /// False if the alias already belonged to this collection.
            changed: bool,
        },
        /// `None` if there was no alias, which is a success.
        16 => AliasDropped {
            collection_id: Option<i64>,
        },
        17 => Index(IndexReply),
        18 => Load(LoadReply),
        /// The command succeeded, even if it changed nothing.
        19 => AccessChanged,
        20 => Worker(WorkerReply),
        21 => PChannel(PChannelReply),
        22 => Broadcast(BroadcastReply),
        23 => Segment(SegmentReply),
        24 => Task(TaskReply),
        25 => Serving(ServingReply),
        26 => Import(ImportReply),
        27 => Garbage(GarbageReply),
        /// The alarm is cleared, or was not raised.
        28 => Disarmed,
        29 => Backup(BackupReply),
        30 => SettingsChanged,
        /// A migration command succeeded. The details are in the migration's row.
        31 => MigrationAck,
        /// An operator's (administrator's) account was created, changed or removed.
        32 => OperatorChanged,
        /// The file resource was added or removed.
        33 => FileResourceSet {
            /// False if the resource already existed (add) or did not exist (remove).
            changed: bool,
        },
        34 => CollectionSnapshot(SnapshotReply),
        /// Carries the new time of the replicated clock.
        35 => ClockRewound {
            now_ms: u64,
        },
    }
}

impl Reply {
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Reply, CodecError> {
        codec::decode(bytes)
    }

    /// Whether an encoded reply is a rejection, which is the first variant.
    pub(crate) fn is_rejection(encoded: &[u8]) -> bool {
        encoded.starts_with(&[codec::VERSION, 0])
    }

    /// Returns a shorter reply to store for duplicate requests, if `encoded` is too large to store.
    pub(crate) fn for_duplicates(&self, encoded: &[u8]) -> Option<Reply> {
        match self {
            Reply::Keyspace(KeyspaceReply::Done(_)) if encoded.len() > MAX_STORED_REPLY_BYTES => {
                Some(Reply::Keyspace(KeyspaceReply::DoneBefore))
            }
            _ => None,
        }
    }

    pub fn into_result(self) -> Result<Reply, Rejection> {
        match self {
            Reply::Rejected(rejection) => Err(rejection),
            reply => Ok(reply),
        }
    }
}
