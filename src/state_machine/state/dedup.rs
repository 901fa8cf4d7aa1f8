//! Deduplication of requests. Each node has a window of sequences with their stored replies. A copy of a request gets
//! the stored reply or is rejected as expired, however late it is. It is never executed again.
//!
//! Most replies are short, and those of neighbouring sequences share a row. Separate rows would be a third of the rows
//! that a small command writes. A rejection has its own row, which holds only its code (wording.rs).
//!
//! A node's row is never deleted, because only this row shows which requests are too old. Node ids are few and never
//! reused. Replies are deleted once the node has acknowledged them, has restarted, or has been idle for an hour.

use std::io;

use roost_raft::kv::{Read, Txn};
use roost_raft::mutation;

use super::entry::RequestId;
use super::limits::{FORGET_BATCH, FORGET_STEP, MAX_PAGED_REPLY_BYTES, REPLIES_PER_PAGE, REQUEST_WINDOW, scaled};
use super::reply::Reply;
use super::tables::{REPLIES, REPLY_PAGES, SESSIONS};
use super::{reply_gc, wording};
use crate::pb::store;

/// The first apply version in which short replies share rows.
const PAGES_SINCE: u32 = 3;

/// The decision whether to execute a request.
#[derive(Debug)]
pub(super) enum Admission {
    Execute(Open),
    /// The request is a copy. Contains the reply to the first one.
    Repeated(Vec<u8>),
    /// Nothing is executed or written.
    Refused(Reply),
}

/// A request that is being executed.
#[derive(Debug)]
pub(super) struct Open {
    request: RequestId,
    row: store::Session,
    /// The session of the node's previous boot.
    left: Option<store::Session>,
}

/// A reply as it is kept for copies of its request.
pub(super) struct KeptReply<'r> {
    pub encoded: &'r [u8],
    /// The code, if the reply is a rejection.
    pub code: Option<i32>,
}

/// Decides whether to execute a request. Writes nothing.
pub(super) fn admit(txn: &Txn<'_>, request: RequestId) -> io::Result<Admission> {
    let acked = request.acked_below.min(request.sequence);
    let (row, left) = match SESSIONS.get(txn, &request.node)? {
        Some(row) if row.boot == request.boot => (row, None),
        Some(row) if row.boot > request.boot => return Ok(Admission::Refused(Reply::Expired)),
        left => {
            let row = store::Session {
                boot: request.boot,
                acked_below: acked,
                forgotten_below: acked,
                next_sequence: acked,
                last_active_ms: 0,
            };
            (row, left)
        }
    };
    if request.sequence < row.acked_below {
        return Ok(Admission::Refused(Reply::Expired));
    }
    if request.sequence < row.next_sequence
        && !mutation::active("drop-deduplication")
        && let Some(reply) = stored(txn, request)?
    {
        return Ok(Admission::Repeated(reply));
    }
    let row = store::Session { acked_below: row.acked_below.max(acked), ..row };
    if request.sequence.saturating_sub(row.acked_below) >= REQUEST_WINDOW || request.sequence == u64::MAX {
        return Ok(Admission::Refused(Reply::WindowFull));
    }
    Ok(Admission::Execute(Open { request, row, left }))
}

/// Returns the reply to a request, as long as it is kept.
pub(super) fn stored(
    read: &dyn Read,
    RequestId { node, boot, sequence, .. }: RequestId,
) -> io::Result<Option<Vec<u8>>> {
    let page = REPLY_PAGES.get_or_default(read, &(node, boot, sequence / REPLIES_PER_PAGE))?;
    let place = sequence % REPLIES_PER_PAGE;
    match page.replies.into_iter().find(|paged| u64::from(paged.place) == place) {
        Some(paged) => Ok(Some(paged.reply)),
        None => unpaged(read, &(node, boot, sequence)),
    }
}

fn unpaged(read: &dyn Read, key: &(u64, u64, u64)) -> io::Result<Option<Vec<u8>>> {
    let Some(row) = REPLIES.get(read, key)? else { return Ok(None) };
    if row.code == 0 {
        return Ok(Some(row.reply));
    }
    let key = REPLIES.key(key);
    wording::get(read, &key)?.ok_or_else(|| REPLIES.corrupt(&key, "its wording is missing")).map(Some)
}

fn store(
    txn: &mut Txn<'_>,
    RequestId { node, boot, sequence, .. }: RequestId,
    apply_version: u32,
    kept: &KeptReply<'_>,
) -> io::Result<()> {
    let key = (node, boot, sequence);
    let reply = kept.encoded.to_vec();
    if let Some(code) = kept.code.filter(|_| apply_version >= wording::SINCE) {
        REPLIES.put(txn, &key, &store::StoredReply { reply: Vec::new(), code });
        wording::put(txn, &REPLIES.key(&key), reply);
        return Ok(());
    }
    if apply_version < PAGES_SINCE || reply.len() > MAX_PAGED_REPLY_BYTES {
        REPLIES.put(txn, &key, &store::StoredReply { reply, code: 0 });
        return Ok(());
    }
    // The remainder is below the page's length.
    let place = u32::try_from(sequence % REPLIES_PER_PAGE).unwrap_or(u32::MAX);
    let more = store::ReplyPage { replies: vec![store::PagedReply { place, reply }] };
    REPLY_PAGES.merge(txn, &(node, boot, sequence / REPLIES_PER_PAGE), &more)
}

impl Open {
    /// Stores the reply and deletes acknowledged replies.
    pub(super) fn close(
        self,
        txn: &mut Txn<'_>,
        clock: &mut store::Clock,
        apply_version: u32,
        reply: &KeptReply<'_>,
    ) -> io::Result<()> {
        let RequestId { node, boot, sequence, .. } = self.request;
        let Open { mut row, left, .. } = self;
        if let Some(left) = left {
            reply_gc::retire(txn, clock, node, &left)?;
        }
        store(txn, self.request, apply_version, reply)?;
        row.next_sequence = row.next_sequence.max(sequence.saturating_add(1));
        row.last_active_ms = clock.now_ms;
        if row.acked_below.saturating_sub(row.forgotten_below) >= scaled(FORGET_BATCH) {
            row.forgotten_below = delete_replies(txn, node, boot, row.forgotten_below, row.acked_below)?;
        }
        SESSIONS.put(txn, &node, &row);
        Ok(())
    }
}

/// Deletes all replies. Only for restores, because the work of an apply must be bounded.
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

/// Deletes a bounded number of stored replies in `from..to` and returns where to continue. A page is deleted with its
/// last sequence.
pub(super) fn delete_replies(txn: &mut Txn<'_>, node: u64, boot: u64, from: u64, to: u64) -> io::Result<u64> {
    let page = |sequence| (node, boot, sequence / REPLIES_PER_PAGE);
    let pages = REPLY_PAGES.keys(txn, &page(from), &page(to), scaled(FORGET_STEP))?;
    pages.iter().for_each(|key| REPLY_PAGES.delete(txn, key));
    let doomed = REPLIES.keys(txn, &(node, boot, from), &(node, boot, to), scaled(FORGET_STEP))?;
    doomed.iter().try_for_each(|key| delete_unpaged(txn, key))?;
    let next_page = match pages.last() {
        Some(&(_, _, last)) if pages.len() == scaled(FORGET_STEP) => {
            last.saturating_add(1).saturating_mul(REPLIES_PER_PAGE)
        }
        _ => to,
    };
    let next = match doomed.last() {
        Some(&(_, _, last)) if doomed.len() == scaled(FORGET_STEP) => last.saturating_add(1),
        _ => to,
    };
    Ok(next_page.min(next).min(to))
}
