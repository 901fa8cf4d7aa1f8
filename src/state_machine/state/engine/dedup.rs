//! Request deduplication. Each Roost node has a client session: a window of sequence numbers with their stored replies.
//! A duplicate request, however late, gets the stored reply or is rejected as expired. It is never executed again.
//!
//! Most replies are short, so consecutive sequence numbers share one row (a page). Separate rows would make up a third
//! of a small command's writes. A rejection has its own row with only its code; [`wording`] stores its message.
//!
//! A session is never deleted, because it alone shows which requests have expired. Node ids are few and never reused.
//! Replies are deleted once the node has acknowledged them, has restarted, or has been idle for an hour.

use std::io;

use roost_machine::injected_bug;
use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::limits::{
    MAX_PAGED_REPLY_BYTES, REPLIES_PER_PAGE, REPLY_GC_BATCH, REPLY_GC_THRESHOLD, REQUEST_WINDOW, test_scaled,
};
use super::reply::Reply;
use super::tables::{REPLIES, REPLY_PAGES, SESSIONS};
use super::{reply_gc, wording};
use crate::pb::store;
use crate::state::upgrade::Rules;

/// Uniquely identifies a request. Retries carry the same node, boot and sequence, and get the original reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    /// The node that received the call.
    pub node: u64,
    /// The node's boot number, which increases with each start. Requests from an older boot have expired.
    pub boot: u64,
    /// Increases within a boot and is never reused.
    pub sequence: u64,
    /// All lower sequences were answered or abandoned, so their stored replies may be deleted.
    pub acked_below: u64,
}

impl RequestId {
    /// Returns `None` for the all-zero id, which stands for "no request id" in calls between nodes.
    pub fn non_zero(self) -> Option<Self> {
        (self != RequestId::default()).then_some(self)
    }
}

#[derive(Debug)]
pub(crate) enum Admission {
    Execute(InFlightRequest),
    /// The request was already executed. Contains the original reply.
    Duplicate(Vec<u8>),
    /// Nothing is executed or written.
    Rejected(Reply),
}

#[derive(Debug)]
pub(crate) struct InFlightRequest {
    request: RequestId,
    row: store::Session,
    /// The session of the node's previous boot.
    previous: Option<store::Session>,
}

/// A reply in the form in which it is stored for duplicate requests.
pub(crate) struct EncodedReply<'r> {
    pub encoded: &'r [u8],
    /// The code, if the reply is a rejection.
    pub code: Option<i32>,
}

/// Decides whether to execute a request. Writes nothing.
pub(crate) fn admit(txn: &Txn<'_>, request: RequestId) -> io::Result<Admission> {
    let acked = request.acked_below.min(request.sequence);
    let (row, previous) = match SESSIONS.get(txn, &request.node)? {
        Some(row) if row.boot == request.boot => (row, None),
        Some(row) if row.boot > request.boot => return Ok(Admission::Rejected(Reply::Expired)),
        previous => {
            let row = store::Session {
                boot: request.boot,
                acked_below: acked,
                forgotten_below: acked,
                next_sequence: acked,
                last_active_ms: 0,
            };
            (row, previous)
        }
    };
    if request.sequence < row.acked_below {
        return Ok(Admission::Rejected(Reply::Expired));
    }
    if request.sequence < row.next_sequence
        && !injected_bug::is_active("drop-deduplication")
        && let Some(reply) = stored_reply(txn, request)?
    {
        return Ok(Admission::Duplicate(reply));
    }
    let row = store::Session { acked_below: row.acked_below.max(acked), ..row };
    if request.sequence.saturating_sub(row.acked_below) >= REQUEST_WINDOW || request.sequence == u64::MAX {
        return Ok(Admission::Rejected(Reply::WindowFull));
    }
    Ok(Admission::Execute(InFlightRequest { request, row, previous }))
}

/// Returns the reply to a request, unless it has been deleted.
pub(crate) fn stored_reply(
    read: &dyn Read,
    RequestId { node, boot, sequence, .. }: RequestId,
) -> io::Result<Option<Vec<u8>>> {
    let page = REPLY_PAGES.get_or_default(read, &(node, boot, sequence / REPLIES_PER_PAGE))?;
    let slot = sequence % REPLIES_PER_PAGE;
    match page.replies.into_iter().find(|paged| u64::from(paged.place) == slot) {
        Some(paged) => Ok(Some(paged.reply)),
        None => unpaged_reply(read, &(node, boot, sequence)),
    }
}

fn unpaged_reply(read: &dyn Read, key: &(u64, u64, u64)) -> io::Result<Option<Vec<u8>>> {
    let Some(row) = REPLIES.get(read, key)? else { return Ok(None) };
    if row.code == 0 {
        return Ok(Some(row.reply));
    }
    let key = REPLIES.key(key);
    wording::get(read, &key)?.ok_or_else(|| REPLIES.corrupt(&key, "its wording is missing")).map(Some)
}

fn store_reply(
    txn: &mut Txn<'_>,
    RequestId { node, boot, sequence, .. }: RequestId,
    rules: Rules,
    result: &EncodedReply<'_>,
) -> io::Result<()> {
    let key = (node, boot, sequence);
    let reply = result.encoded.to_vec();
    if let Some(code) = result.code.filter(|_| rules.stores_wording_apart()) {
        REPLIES.put(txn, &key, &store::StoredReply { reply: Vec::new(), code });
        wording::put(txn, &REPLIES.key(&key), reply);
        return Ok(());
    }
    if reply.len() > MAX_PAGED_REPLY_BYTES {
        REPLIES.put(txn, &key, &store::StoredReply { reply, code: 0 });
        return Ok(());
    }
    // The remainder is less than the page size, so the conversion cannot fail.
    let slot = u32::try_from(sequence % REPLIES_PER_PAGE).unwrap_or(u32::MAX);
    let page = store::ReplyPage { replies: vec![store::PagedReply { place: slot, reply }] };
    REPLY_PAGES.merge(txn, &(node, boot, sequence / REPLIES_PER_PAGE), &page)
}

impl InFlightRequest {
    /// Stores the reply, and deletes acknowledged replies. `forgotten_below` tracks how far they have been deleted.
    pub(crate) fn finish(
        self,
        txn: &mut Txn<'_>,
        clock: &mut store::Clock,
        rules: Rules,
        reply: &EncodedReply<'_>,
    ) -> io::Result<()> {
        let RequestId { node, boot, sequence, .. } = self.request;
        let InFlightRequest { mut row, previous, .. } = self;
        if let Some(previous) = previous {
            reply_gc::retire(txn, clock, node, &previous)?;
        }
        store_reply(txn, self.request, rules, reply)?;
        row.next_sequence = row.next_sequence.max(sequence.saturating_add(1));
        row.last_active_ms = clock.now_ms;
        if row.acked_below.saturating_sub(row.forgotten_below) >= test_scaled(REPLY_GC_THRESHOLD) {
            row.forgotten_below = delete_replies(txn, node, boot, row.forgotten_below, row.acked_below)?;
        }
        SESSIONS.put(txn, &node, &row);
        Ok(())
    }
}

/// Deletes all replies. The work is unbounded, so only a restore from backup may call this, never a command.
pub fn clear_replies(txn: &mut Txn<'_>) -> io::Result<()> {
    let mut keys = Vec::new();
    REPLIES.for_each(txn, &(), |key, _| keys.push(key))?;
    keys.iter().try_for_each(|key| delete_unpaged(txn, key))?;
    REPLY_PAGES.clear(txn)
}

fn delete_unpaged(txn: &mut Txn<'_>, key: &(u64, u64, u64)) -> io::Result<()> {
    REPLIES.delete(txn, key);
    wording::delete(txn, &REPLIES.key(key))
}

/// Deletes a bounded number of stored replies in `from..to` and returns where to continue. A page is deleted only once
/// the range covers its last sequence number.
pub(crate) fn delete_replies(txn: &mut Txn<'_>, node: u64, boot: u64, from: u64, to: u64) -> io::Result<u64> {
    let page = |sequence| (node, boot, sequence / REPLIES_PER_PAGE);
    let pages = REPLY_PAGES.keys(txn, &page(from), &page(to), test_scaled(REPLY_GC_BATCH))?;
    for key in &pages {
        REPLY_PAGES.delete(txn, key);
    }
    let keys = REPLIES.keys(txn, &(node, boot, from), &(node, boot, to), test_scaled(REPLY_GC_BATCH))?;
    keys.iter().try_for_each(|key| delete_unpaged(txn, key))?;
    let next_page = match pages.last() {
        Some(&(_, _, last)) if pages.len() == test_scaled(REPLY_GC_BATCH) => {
            last.saturating_add(1).saturating_mul(REPLIES_PER_PAGE)
        }
        _ => to,
    };
    let next = match keys.last() {
        Some(&(_, _, last)) if keys.len() == test_scaled(REPLY_GC_BATCH) => last.saturating_add(1),
        _ => to,
    };
    Ok(next_page.min(next).min(to))
}
