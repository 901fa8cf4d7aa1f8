//! How much of the log each peer has acknowledged to this node as a leader.
//!
//! Raft relies on that for the rest of the term. A peer that has less runs on an earlier copy of its disk. It then
//! counts as unreachable, and learns the cause from its roll call.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use parking_lot::Mutex;

use crate::types::{NodeId, TypeConfig};

type Answered = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// A peer had this many entries, counted from index 0, on its disk in this term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Acknowledgement {
    pub term: u64,
    pub entries: u64,
}

/// The last acknowledgement of each peer. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Acknowledgements(Arc<Mutex<BTreeMap<NodeId, Acknowledgement>>>);

impl Acknowledgements {
    pub fn of(&self, peer: NodeId) -> Acknowledgement {
        self.0.lock().get(&peer).copied().unwrap_or_default()
    }

    pub(super) fn record(&self, peer: NodeId, term: u64, index: u64) {
        let mut all = self.0.lock();
        let known = all.entry(peer).or_default();
        *known = Acknowledgement { term, entries: index.saturating_add(1) }.max(*known);
    }

    /// Returns the requests of one stream, and the filter through which their answers must pass.
    pub(super) fn follow<S: Stream<Item = AppendEntriesRequest<TypeConfig>>>(
        &self,
        peer: NodeId,
        requests: S,
    ) -> (impl Stream<Item = S::Item> + use<S>, impl FnMut(Answered) -> Answered + use<S>) {
        let stream = Arc::new(FollowedStream { all: self.clone(), peer, owed: Mutex::default() });
        let sending = stream.clone();
        let requests = requests.inspect(move |request| sending.sends(request.vote.leader_id.term));
        (requests, move |answer| stream.receives(answer))
    }
}

struct FollowedStream {
    all: Acknowledgements,
    peer: NodeId,
    /// What the peer had acknowledged when the unanswered request was made. Another stream may have sent more since.
    owed: Mutex<Acknowledgement>,
}

impl FollowedStream {
    fn sends(&self, term: u64) {
        let known = self.all.of(self.peer);
        let entries = if known.term == term { known.entries } else { 0 };
        *self.owed.lock() = Acknowledgement { term, entries };
    }

    fn receives(&self, answer: Answered) -> Answered {
        let owed = *self.owed.lock();
        match &answer {
            Ok(Ok(Some(matched))) => self.all.record(self.peer, owed.term, matched.index()),
            Ok(Err(StreamAppendError::Conflict(at))) if at.index() < owed.entries => {
                return Err(Unreachable::from_string("the peer has lost entries that it had acknowledged").into());
            }
            _ => {}
        }
        answer
    }
}
