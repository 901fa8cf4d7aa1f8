//! Tracks the current leader and counts leader changes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::apply::StateStore;
use crate::machine::Machine;
use crate::types::{Leadership, TypeConfig};

const RECENT_WINDOW: Duration = Duration::from_secs(15 * 60);

/// Counts leader changes, excluding the first election. Clones share the counts.
#[derive(Clone, Default)]
pub(super) struct LeaderChanges {
    pub total: Counter,
    times: Arc<Mutex<VecDeque<Instant>>>,
}

impl LeaderChanges {
    fn inc(&self) {
        self.total.inc();
        let mut times = self.times.lock();
        times.retain(|at| at.elapsed() < RECENT_WINDOW);
        times.push_back(Instant::now());
    }

    pub fn recent(&self) -> usize {
        self.times.lock().iter().filter(|at| at.elapsed() < RECENT_WINDOW).count()
    }
}

/// Derives the current leader from openraft's metrics.
pub(super) fn publish_leadership<M: Machine>(
    raft: &openraft::Raft<TypeConfig, StateStore<M>>,
) -> (watch::Receiver<Leadership>, LeaderChanges) {
    let mut metrics = raft.metrics();
    let (sender, receiver) = watch::channel(Leadership::default());
    let changes = LeaderChanges::default();
    let counter = changes.clone();
    let mut leader_term = None;
    tokio::spawn(async move {
        loop {
            let current = {
                let metrics = metrics.borrow_watched();
                let is_self = metrics.state.is_leader() && metrics.current_leader == Some(metrics.id);
                Leadership { term: metrics.current_term, leader: metrics.current_leader, is_self }
            };
            if current.leader.is_some()
                && leader_term.replace(current.term).is_some_and(|previous| previous != current.term)
            {
                counter.inc();
            }
            sender.send_if_modified(|last| {
                let changed = *last != current;
                *last = current;
                changed
            });
            if metrics.changed().await.is_err() {
                // A node whose Raft has ended sees no leader.
                sender.send_replace(Leadership::default());
                return;
            }
        }
    });
    (receiver, changes)
}
