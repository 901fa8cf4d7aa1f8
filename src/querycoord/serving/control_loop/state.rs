//! What the leader keeps in memory about a loaded collection between two checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_state_machine::pb::store;

use super::super::layout::DataSize;
use super::super::node_data::{Distribution, IdList};
use super::super::plan::TransferPins;
use super::super::target::QueryTarget;
use super::CollectionHealth;
use super::changes::UnservedChanges;
use super::faults::Faults;
use super::handoff::{HandoffDelay, is_handoff};
use super::idle::IdleTimer;
use super::interim::SentTargets;
use super::meta::CollectionMeta;
use super::pacer::TargetPacer;
use super::restarts::PendingRestarts;
use super::stalled::LoadTimer;

pub(super) struct CollectionState {
    /// Cached metadata; `None` once invalidated.
    pub meta: Option<Arc<CollectionMeta>>,
    pub target: Option<Arc<QueryTarget>>,
    /// The target that delegators get before `target`.
    pub interim: Option<Arc<QueryTarget>>,
    pub sent: SentTargets,
    pub changes: UnservedChanges,
    pub stale: bool,
    pub pacer: TargetPacer,
    pub handoff: HandoffDelay,
    /// The load configuration for which the target was read.
    pub load: store::Load,
    /// When the target was read, and how long the next read must wait.
    pub read_at: Instant,
    pub cooldown: Duration,
    pub timer: LoadTimer,
    pub idle_timer: IdleTimer,
    /// When this leader began to load the collection after it was idle.
    pub woken_at: Option<Instant>,
    pub faults: Faults,
    /// When a call that may be a load last ended without an answer.
    pub abandoned_at: Option<Instant>,
    /// Completed import jobs that the next adopted target has. So does any target from the given version on.
    pub imports: BTreeMap<i64, i64>,
    /// The version of the last target that callers wait for, because it changed the partitions or was read on request.
    pub awaited_version: i64,
    /// The version of the last target that was read for a refresh or a truncation.
    pub refresh_version: i64,
    /// The data that the last plan puts on each worker.
    pub usage: Vec<(i64, DataSize)>,
    /// The destinations of an operator's manual transfers, and when they expire.
    pub pins: Option<(TransferPins, Instant)>,
    pub health: CollectionHealth,
    /// The delegator nodes that the previous leader listed for proxies, before any plan removed unresponsive ones.
    pub old_delegators: IdList,
    pub restarts: PendingRestarts,
}

impl CollectionState {
    pub fn new() -> Self {
        let now = Instant::now();
        CollectionState {
            meta: None,
            target: None,
            interim: None,
            sent: SentTargets::new(),
            changes: UnservedChanges::default(),
            stale: true,
            pacer: TargetPacer::default(),
            handoff: HandoffDelay::Idle,
            load: store::Load::default(),
            read_at: now,
            cooldown: Duration::ZERO,
            timer: LoadTimer::start(),
            idle_timer: IdleTimer::Active(now),
            woken_at: None,
            faults: Faults::default(),
            abandoned_at: None,
            imports: BTreeMap::new(),
            awaited_version: 0,
            refresh_version: 0,
            usage: Vec::new(),
            pins: None,
            health: CollectionHealth::default(),
            old_delegators: IdList::new(),
            restarts: PendingRestarts::new(),
        }
    }

    /// Returns the target that the nodes work towards.
    pub fn current_target(&self) -> Option<Arc<QueryTarget>> {
        self.interim.clone().or_else(|| self.target.clone())
    }

    pub fn invalidate(&mut self) {
        self.meta = None;
        self.stale = true;
    }

    /// Makes the next check read the target, and adopt it without any delay.
    pub fn demand_newest_target(&mut self) {
        self.invalidate();
        self.pacer.supersede();
        self.handoff = HandoffDelay::Elapsed;
        self.cooldown = Duration::ZERO;
    }

    /// Decides whether to keep the current target for now instead of adopting `new`, which is for the same load.
    pub fn should_keep_target(&mut self, new: &QueryTarget, dist: &Distribution, handoff_delay: Duration) -> bool {
        let Some(old) = &self.target else { return false };
        (is_handoff(old, new, dist) && self.handoff.should_wait(handoff_delay)) || self.pacer.should_postpone(old, new)
    }
}
