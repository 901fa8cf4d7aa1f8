//! Lets the creation or release of a partition overtake the loads of new segments, which may take long or not fit.
//!
//! Delegators first switch to an *interim* target: the one that they serve, with the new list of partitions. It needs
//! no load, and frees the memory of a released partition. The newest target follows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_raft::injected_bug;

use super::super::plan::LoadPlan;
use super::super::target::{QueryTarget, TargetChannel};
use super::ControlLoop;
use super::meta::CollectionMeta;

/// New segments wait no longer than this for a delegator that does not take the interim target.
const INTERIM_AGE_MAX: Duration = Duration::from_secs(30);

/// The last target that this leader has sent to a delegator, by vchannel. No delegator may return to an older one: it
/// has released growing segments since.
pub(super) type SentTargets = BTreeMap<String, Arc<QueryTarget>>;

/// Returns `None` if a vchannel has no known target, or if `next` needs no further segment.
fn build_interim(sent: &SentTargets, next: &QueryTarget, version: i64) -> Option<QueryTarget> {
    let is_kept = |id: i64| next.has_partition(id) && sent.values().all(|base| base.has_partition(id));
    let kept: BTreeSet<i64> = next.partitions.iter().copied().filter(|id| is_kept(*id)).collect();
    let mut channels = BTreeMap::new();
    let mut with_segments = BTreeSet::new();
    let mut needs_load = false;
    for (name, wanted) in &next.channels {
        let mut channel: TargetChannel = sent.get(name)?.channels.get(name)?.clone();
        channel.sealed.retain(|_, sealed| kept.contains(&sealed.partition));
        needs_load |= wanted.sealed.keys().any(|id| !channel.sealed.contains_key(id));
        with_segments.extend(wanted.sealed.values().map(|sealed| sealed.partition));
        channels.insert(name.clone(), channel);
    }
    let partitions = next.partitions.iter().copied().filter(|id| kept.contains(id) || !with_segments.contains(id));
    let partitions = partitions.collect();
    needs_load.then(|| QueryTarget { version, channels, partitions, created_at: Instant::now(), ..next.clone() })
}

impl ControlLoop<'_> {
    /// Puts an interim target before the newest one, if that helps. `version` is lower than that of the newest.
    pub(super) fn begin_interim(&mut self, meta: &CollectionMeta, version: i64) {
        let id = meta.load.collection_id;
        let Some(state) = self.state.get_mut(&id) else { return };
        let Some((next, base)) = state.target.clone().zip(state.sent.values().map(|sent| sent.version).min()) else {
            return;
        };
        let interim = build_interim(&state.sent, &next, version)
            .filter(|_| !injected_bug::is_active("search-released-partition"));
        let Some(interim) = interim.filter(|_| state.changes.allows_interim(&meta.recorded, base)) else { return };
        state.changes.reassign(base, &interim, next.version);
        state.interim = Some(Arc::new(interim));
        self.tracker.cancel_waiting(id);
        if !self.task.cache.is_refreshed(id) {
            self.task.cache.start_refresh(id, next.version);
        }
    }

    /// Ends the interim target once it is served, and the nodes have released what it does not need.
    pub(super) fn pace_interim(&mut self, id: i64, interim: &QueryTarget, plan: &LoadPlan, is_recording: bool) {
        let only_loads_remain = self.tracker.busy_keys(id).values().all(Option::is_some);
        let is_done = plan.actions.is_empty() && !plan.is_lagging && !is_recording && only_loads_remain;
        if is_done || plan.lost_route || interim.created_at.elapsed() > INTERIM_AGE_MAX {
            self.end_interim(id);
        } else {
            self.check_later(id);
        }
    }

    /// Returns whether there was an interim target.
    pub(super) fn end_interim(&mut self, id: i64) -> bool {
        let Some(state) = self.state.get_mut(&id).filter(|state| state.interim.is_some()) else { return false };
        state.interim = None;
        self.task.cache.set_target(id, state.target.clone());
        self.queue.changed.insert(id);
        true
    }
}
