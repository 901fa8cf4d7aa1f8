//! Tracks how much of the log each peer has acknowledged to this node as the leader.
//!
//! Raft relies on an acknowledgement for the rest of the term. A peer that later has fewer entries is running on a
//! stale copy of its disk. It is treated as unreachable, and learns the cause from its own peer check.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use parking_lot::Mutex;

use crate::types::{NodeId, TypeConfig};

type AppendOutcome = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// A peer had this many entries, counted from index 0, on its disk in this term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PeerAck {
    pub term: u64,
    pub entries: u64,
}

/// The last acknowledgement of each peer. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct AckTracker(Arc<Mutex<BTreeMap<NodeId, PeerAck>>>);

impl AckTracker {
    pub fn get(&self, peer: NodeId) -> PeerAck {
        self.0.lock().get(&peer).copied().unwrap_or_default()
    }

    pub(super) fn record(&self, peer: NodeId, term: u64, index: u64) {
        let mut acks = self.0.lock();
        let last = acks.entry(peer).or_default();
        *last = PeerAck { term, entries: index.saturating_add(1) }.max(*last);
    }

    /// Wraps one request stream. Returns it with a filter that every response must pass through.
    pub(super) fn track<S: Stream<Item = AppendEntriesRequest<TypeConfig>>>(
        &self,
        peer: NodeId,
        requests: S,
    ) -> (impl Stream<Item = S::Item> + use<S>, impl FnMut(AppendOutcome) -> AppendOutcome + use<S>) {
        let stream = Arc::new(TrackedStream { acks: self.clone(), peer, baseline: Mutex::default() });
        let sender = stream.clone();
        let requests = requests.inspect(move |request| sender.on_request(request.vote.leader_id.term));
        (requests, move |response| stream.on_response(response))
    }
}

struct TrackedStream {
    acks: AckTracker,
    peer: NodeId,
    /// What the peer had acknowledged when the pending request was created. Another stream may have sent more since.
    baseline: Mutex<PeerAck>,
}

impl TrackedStream {
    fn on_request(&self, term: u64) {
        let last = self.acks.get(self.peer);
        let entries = if last.term == term { last.entries } else { 0 };
        *self.baseline.lock() = PeerAck { term, entries };
    }

    fn on_response(&self, response: AppendOutcome) -> AppendOutcome {
        let baseline = *self.baseline.lock();
        match &response {
            Ok(Ok(Some(matched))) => self.acks.record(self.peer, baseline.term, matched.index()),
            Ok(Err(StreamAppendError::Conflict(at))) if at.index() < baseline.entries => {
                return Err(Unreachable::from_string("the peer has lost entries that it had acknowledged").into());
            }
            _ => {}
        }
        response
    }
}
