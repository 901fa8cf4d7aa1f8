//! What Put, DeleteRange and Txn share. Their requests and responses are stored as etcd's wire messages, and requests
//! are validated both by the proposer and by apply.

use prost::Message;

use super::KeyspaceReply;
use super::budget::Budget;
use super::error::{KeyspaceError, MvccError};
use super::refusable::{Refusable, refusable};
use super::write::Writer;
use crate::pb::etcd::api;
use crate::state::cluster::worker;
use crate::state::engine::limits::MAX_SESSION_BYTES;
use crate::state::{ApplyError, CommandContext, Reply, StoredReply};

/// The reply to Put, DeleteRange and Txn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The encoded response, whose header contains only the revision. `None` if the request is a duplicate, and its
    /// response was too large to store.
    pub response: Option<Vec<u8>>,
}

impl From<Written> for Reply {
    fn from(written: Written) -> Self {
        Reply::Keyspace(written.response.map_or(KeyspaceReply::DoneBefore, KeyspaceReply::Done))
    }
}

impl StoredReply for Written {
    fn from_stored(reply: Reply) -> Result<Self, Reply> {
        match reply {
            Reply::Keyspace(KeyspaceReply::Done(response)) => Ok(Written { response: Some(response) }),
            Reply::Keyspace(KeyspaceReply::DoneBefore) => Ok(Written { response: None }),
            other => Err(other),
        }
    }
}

/// Decodes a request and executes it in one revision.
pub(super) fn run_write<Request: Message + Default, Response: Message>(
    ctx: &mut CommandContext<'_, '_>,
    request: &[u8],
    write: impl FnOnce(&mut Writer<'_, '_>, Request, &mut Budget) -> Result<Response, MvccError>,
) -> Result<Refusable<Written>, ApplyError> {
    refusable(ctx, |ctx| {
        let request = decode(request)?;
        let mut writer = Writer::for_request(ctx.txn, ctx.rules)?;
        let response = write(&mut writer, request, &mut Budget::for_command())?;
        writer.finish(ctx.events, ctx.now_ms)?;
        Ok(Written { response: Some(response.encode_to_vec()) })
    })
}

pub(super) fn decode<T: Message + Default>(request: &[u8]) -> Result<T, MvccError> {
    T::decode(request).map_err(|_| KeyspaceError::Malformed.into())
}

/// Whether a request is small enough to be a session write. Larger requests are not worth decoding.
pub(super) fn is_short(request: &[u8]) -> bool {
    request.len() <= 2 * MAX_SESSION_BYTES
}

pub(super) fn is_session(put: &api::PutRequest) -> bool {
    worker::is_under_session_prefix(&put.key)
}
