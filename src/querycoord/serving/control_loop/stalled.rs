//! Ends loads that make no progress. Otherwise their callers would wait for ever, and one partition that does not fit
//! would keep the delegators from every later target. A load that some replica searches is completed without the other
//! replicas. Of any other load, what a request has added is given up.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use roost_core::state::{Command, GIVE_UP_SINCE, GiveUpLoad, LoadCommand, ReleaseCollection, ReleasePartitions};
use roost_raft::mutation;

use super::super::plan::Plan;
use super::super::target::Target;
use super::LeaderState;
use super::facts::Facts;

/// The time since a load has last advanced.
pub(super) struct LoadTimer {
    moved_at: Instant,
    /// The finished steps of the last plan.
    done: usize,
    /// Whether an order has failed in that time.
    pub has_failed: bool,
    /// Whether the load does without the replicas that do not search it.
    pub is_overdue: bool,
}

impl LoadTimer {
    pub fn start() -> Self {
        LoadTimer { moved_at: Instant::now(), done: 0, has_failed: false, is_overdue: false }
    }
}

impl LeaderState<'_> {
    /// Waiting callers get the reason. `able` says whether any replica has nodes.
    pub(super) fn end_stalled(
        &mut self,
        id: i64,
        facts: &Facts,
        target: &Target,
        made: &Plan,
        able: bool,
    ) -> io::Result<()> {
        let board = &self.task.board;
        let Some(timer) = self.known.get_mut(&id).map(|known| &mut known.timer) else { return Ok(()) };
        // Nodes may join later, or be busy with other collections. A load's own backlog is no excuse.
        let is_queued = (made.deferred || self.runs.is_waiting(id)) && !self.runs.is_running(id);
        let waits = !able || (is_queued && !timer.has_failed && made.stuck.is_none());
        let waits = waits || (made.deferred && mutation::active("reset-load-timer"));
        let lacks_replicas = !facts.recorded.awaited_replicas.is_empty() && !made.replicated;
        if waits || (!made.is_loading && !lacks_replicas) || made.done > timer.done {
            *timer = LoadTimer { is_overdue: timer.is_overdue && made.is_loading, ..LoadTimer::start() };
        }
        timer.done = made.done;
        if timer.moved_at.elapsed() < Duration::from_millis(self.config.query.load_timeout_ms) {
            return Ok(());
        }
        timer.is_overdue = made.is_loading && made.is_searched;
        let reason = self.runs.failure(id).or_else(|| board.obstacle(id));
        let reason = reason.unwrap_or_else(|| "no query node could load it".to_owned());
        if mutation::active("give-up-served-load")
            && let Some(release) = self.release_by_time(facts, target)?
        {
            board.set_abandoned(id, Some(reason));
            self.propose(id, Command::Load(release));
            return Ok(());
        }
        let partitions = self.hopeless(id, facts, target);
        if made.is_searched || (facts.recorded.target_version != 0 && partitions.is_empty()) {
            // New replicas stay, because the others go on serving. Only the callers stop waiting.
            if lacks_replicas {
                board.set_abandoned(id, Some(reason));
            }
            return Ok(());
        }
        tracing::warn!(collection = id, percent = made.percent, reason, "a load makes no progress; giving it up");
        board.set_abandoned(id, Some(reason.clone()));
        let command = if facts.recorded.target_version == 0 && self.leader.view()?.apply_version()? < GIVE_UP_SINCE {
            LoadCommand::ReleaseCollection(ReleaseCollection { collection_id: id })
        } else {
            LoadCommand::GiveUp(GiveUpLoad { collection_id: id, load_ts: facts.load.updated_ts, partitions, reason })
        };
        self.propose(id, Command::Load(command));
        Ok(())
    }

    /// A deliberate error for mutation tests: a partition counts as requested if it precedes the load's last change.
    fn release_by_time(&self, facts: &Facts, target: &Target) -> io::Result<Option<LoadCommand>> {
        let (collection_id, ts) = (facts.load.collection_id, facts.load.updated_ts.saturating_add(1));
        let segments = target.channels.values().flat_map(|channel| channel.sealed.values());
        let mut waiting: BTreeSet<i64> = segments.map(|sealed| sealed.partition).collect();
        waiting.retain(|id| facts.recorded.partitions.binary_search(id).is_err());
        let mut requested = self.leader.view()?.partitions(collection_id)?;
        requested.retain(|partition| waiting.contains(&partition.id) && partition.created_ts < ts);
        let partitions: Vec<i64> = requested.iter().map(|partition| partition.id).collect();
        let command = if facts.recorded.is_whole_awaited {
            LoadCommand::ReleaseCollection(ReleaseCollection { collection_id })
        } else {
            LoadCommand::ReleasePartitions(ReleasePartitions { collection_id, partitions, ts })
        };
        Ok((facts.recorded.target_version != 0 && !requested.is_empty()).then_some(command))
    }

    /// Returns the requested partitions that lack segments, so that the others can go on. If none does, returns all.
    fn hopeless(&self, id: i64, facts: &Facts, target: &Target) -> Vec<i64> {
        let (distribution, mut lacking) = (self.task.board.of(id), BTreeSet::new());
        for (name, channel) in &target.channels {
            let is_routed = |id: &i64| distribution.delegators_of(name).any(|one| one.shard.routes.contains_key(id));
            lacking.extend(channel.sealed.iter().filter(|(id, _)| !is_routed(id)).map(|(_, sealed)| sealed.partition));
        }
        let requested = facts.recorded.unsearched_requests().filter(|id| target.has_partition(*id));
        let (incomplete, complete): (Vec<i64>, Vec<i64>) = requested.partition(|id| lacking.contains(id));
        if incomplete.is_empty() { complete } else { incomplete }
    }
}
