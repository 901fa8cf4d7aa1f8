//! The commands of the etcd key space, and their replies.

use std::fmt;

use prost::Message;
use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::budget::Budget;
use super::error::KeyspaceError;
use super::query::MvccError;
use super::write::Writer;
use super::{history, lease, txn};
use crate::pb::etcd::api::request_op::Request as Op;
use crate::pb::etcd::{api, kv};
use crate::state::cluster::worker;
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::limits::MAX_SESSION_BYTES;
use crate::state::{Event, Reply};

/// Requests are encoded as etcd's wire messages, and validated both by the proposer and by apply. The Raft log stores
/// variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceCommand {
    /// An encoded `etcdserverpb.PutRequest`.
    Put(#[serde(with = "serde_bytes")] Vec<u8>),
    /// An encoded `etcdserverpb.DeleteRangeRequest`.
    DeleteRange(#[serde(with = "serde_bytes")] Vec<u8>),
    /// An encoded `etcdserverpb.TxnRequest` that may write.
    Txn(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Makes the history below `revision` unreadable. Its rows are deleted later.
    Compact {
        revision: i64,
    },
    /// The proposer chooses `id`, which is never 0. `ttl_s` is in seconds and at least the minimum TTL.
    GrantLease {
        id: i64,
        ttl_s: i64,
    },
    RevokeLease {
        id: i64,
    },
    /// Proposed by the leader: expires leases, given as (id, generation). One command deletes a bounded number of keys.
    /// A lease with more keys is marked as expired, and later commands delete the rest.
    ExpireLeases {
        leases: Vec<(i64, u64)>,
    },
    /// Proposed by the leader: stores the remaining time of leases that were not renewed for a while. The fields are
    /// id, generation and seconds. 0 deletes an earlier checkpoint, because the lease was renewed.
    CheckpointLeases {
        leases: Vec<(i64, u64, i64)>,
    },
    /// Proposed by the leader: deletes a bounded number of compacted rows of history. From apply version 10 on it does
    /// nothing, because each node has a [`super::HistorySweeper`].
    ReclaimHistory,
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceReply {
    /// The request was rejected and changed nothing.
    Refused(KeyspaceError),
    /// The encoded response to Put, DeleteRange or Txn. Its header contains only the revision.
    Done(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The request is a duplicate, and its original reply was too large to store.
    DoneBefore,
    /// `revision` is the current one, for the response's header.
    Compacted {
        revision: i64,
    },
    LeaseGranted {
        revision: i64,
    },
    LeaseRevoked {
        revision: i64,
    },
    /// The number of the given leases that still have keys to delete.
    LeasesExpired {
        remaining: u64,
    },
    LeasesCheckpointed,
    /// Whether compacted rows are left.
    HistoryReclaimed {
        more: bool,
    },
}

/// The keys that one command changed, in the order of the changes.
#[derive(Clone, Debug, PartialEq)]
pub struct KeysChanged {
    pub revision: i64,
    /// Each event has `prev_kv` if the key existed before. `None` if the events are too large to buffer for every
    /// subscriber; use [`super::changes`] to read them.
    pub events: Option<Vec<kv::Event>>,
}

impl KeyspaceCommand {
    pub fn name(&self) -> &'static str {
        match self {
            KeyspaceCommand::Put(_) => "etcd_put",
            KeyspaceCommand::DeleteRange(_) => "etcd_delete_range",
            KeyspaceCommand::Txn(_) => "etcd_txn",
            KeyspaceCommand::Compact { .. } => "etcd_compact",
            KeyspaceCommand::GrantLease { .. } => "etcd_grant_lease",
            KeyspaceCommand::RevokeLease { .. } => "etcd_revoke_lease",
            KeyspaceCommand::ExpireLeases { .. } => "etcd_expire_leases",
            KeyspaceCommand::CheckpointLeases { .. } => "etcd_checkpoint_leases",
            KeyspaceCommand::ReclaimHistory => "etcd_reclaim_history",
        }
    }

    /// Whether the command may be part of a Milvus node's registration: acquiring a server id, lease or session key.
    pub fn is_registration(&self) -> bool {
        match self {
            KeyspaceCommand::GrantLease { .. } => true,
            KeyspaceCommand::Put(request) => is_short(request) && decode(request).is_ok_and(|put| is_session(&put)),
            KeyspaceCommand::Txn(request) => is_short(request) && decode(request).is_ok_and(|txn| puts_sessions(&txn)),
            KeyspaceCommand::DeleteRange(_)
            | KeyspaceCommand::Compact { .. }
            | KeyspaceCommand::RevokeLease { .. }
            | KeyspaceCommand::ExpireLeases { .. }
            | KeyspaceCommand::CheckpointLeases { .. }
            | KeyspaceCommand::ReclaimHistory => false,
        }
    }

    /// Executes the command. A rejected command leaves neither rows nor events.
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let savepoint = ctx.txn.savepoint();
        let event_count = ctx.events.len();
        let reply = match self.execute(ctx) {
            Ok(reply) => reply,
            Err(MvccError::Storage(error)) => return Err(error.into()),
            Err(MvccError::Rejected(error)) => {
                ctx.txn.rollback(savepoint);
                ctx.events.truncate(event_count);
                KeyspaceReply::Refused(error)
            }
        };
        Ok(Reply::Keyspace(reply))
    }

    fn execute(&self, ctx: &mut CommandContext<'_, '_>) -> Result<KeyspaceReply, MvccError> {
        let CommandContext { txn, events, now_ms, apply_version, .. } = ctx;
        let now_ms = *now_ms;
        match self {
            KeyspaceCommand::Put(request) => {
                let request = decode(request)?;
                run_write(txn, events, now_ms, |writer, budget| writer.put(request, budget))
            }
            KeyspaceCommand::DeleteRange(request) => {
                let request = decode(request)?;
                run_write(txn, events, now_ms, |writer, budget| writer.delete_range(&request, budget))
            }
            KeyspaceCommand::Txn(request) => {
                let request = decode(request)?;
                run_write(txn, events, now_ms, |writer, budget| txn::write(writer, &request, budget))
            }
            KeyspaceCommand::Compact { revision } => history::compact(txn, events, *revision),
            KeyspaceCommand::GrantLease { id, ttl_s } => lease::grant(txn, events, *id, *ttl_s),
            KeyspaceCommand::RevokeLease { id } => lease::revoke(txn, events, now_ms, *id),
            KeyspaceCommand::ExpireLeases { leases } => lease::expire(txn, events, now_ms, leases),
            KeyspaceCommand::CheckpointLeases { leases } => lease::checkpoint(txn, leases),
            KeyspaceCommand::ReclaimHistory => Ok(history::reclaim(txn, *apply_version)?),
        }
    }
}

/// Whether a request is small enough to be a session write. Larger requests are not worth decoding.
fn is_short(request: &[u8]) -> bool {
    request.len() <= 2 * MAX_SESSION_BYTES
}

fn is_session(put: &api::PutRequest) -> bool {
    worker::is_under_session_prefix(&put.key)
}

/// Whether every key that the transaction puts is under the session prefix.
fn puts_sessions(txn: &api::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Op::RequestPut(put)) => is_session(put),
        Some(Op::RequestTxn(_)) => false,
        Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) | None => true,
    })
}

fn decode<T: Message + Default>(request: &[u8]) -> Result<T, MvccError> {
    T::decode(request).map_err(|_| KeyspaceError::Malformed.into())
}

fn run_write<T: Message>(
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
    now_ms: u64,
    write: impl FnOnce(&mut Writer<'_, '_>, &mut Budget) -> Result<T, MvccError>,
) -> Result<KeyspaceReply, MvccError> {
    let mut writer = Writer::new(txn)?;
    let response = write(&mut writer, &mut Budget::for_command())?;
    writer.finish(events, now_ms)?;
    Ok(KeyspaceReply::Done(response.encode_to_vec()))
}

impl fmt::Display for KeyspaceCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
