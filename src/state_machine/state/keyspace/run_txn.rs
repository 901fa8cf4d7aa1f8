//! etcd's Txn.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::refusable::Refusable;
use super::request::{Written, decode, is_session, is_short, run_write};
use super::txn;
use crate::pb::etcd::api;
use crate::pb::etcd::api::request_op::Request as Op;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// An encoded `etcdserverpb.TxnRequest` that may write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTxn {
    #[serde(with = "serde_bytes")]
    pub request: Vec<u8>,
}

impl Apply for RunTxn {
    const NAME: &'static str = "etcd_txn";
    type Reply = Refusable<Written>;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Refusable<Written>, ApplyError> {
        run_write(ctx, &self.request, |writer, request, budget| txn::write(writer, &request, budget))
    }

    fn is_registration(&self) -> bool {
        is_short(&self.request) && decode(&self.request).is_ok_and(|txn| puts_sessions(&txn))
    }
}

impl fmt::Display for RunTxn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}

/// Whether every key that the transaction puts is under the session prefix.
fn puts_sessions(txn: &api::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Op::RequestPut(put)) => is_session(put),
        Some(Op::RequestTxn(_)) => false,
        Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) | None => true,
    })
}
