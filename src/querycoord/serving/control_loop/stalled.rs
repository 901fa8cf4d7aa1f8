//! Gives up loads that make no progress. Otherwise their callers would wait for ever, and one partition that does not
//! fit would keep the delegators from every later target.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use roost_core::state::{Command, LoadCommand, ReleaseCollection, ReleasePartitions};

use super::super::plan::Plan;
use super::super::target::Target;
use super::LeaderState;
use super::facts::Facts;

impl LeaderState<'_> {
    /// Releases what was requested and has made no progress for a long time. Waiting callers get the reason. `able`
    /// says whether any replica has nodes.
    pub(super) fn give_up_stalled(
        &mut self,
        id: i64,
        facts: &Facts,
        target: &Target,
        made: &Plan,
        able: bool,
    ) -> io::Result<()> {
        let board = &self.task.board;
        let Some(known) = self.known.get_mut(&id) else { return Ok(()) };
        // Nodes may join later, or be busy with other collections.
        let waits = !able || made.deferred || (self.runs.is_waiting(id) && board.trouble(id).is_none());
        let is_loading = facts.recorded.target_version == 0 || facts.recorded.waiting > 0;
        let lacks_replicas = !facts.recorded.awaited_replicas.is_empty() && !made.replicated;
        let is_complete = !lacks_replicas && (!is_loading || made.ready);
        if waits || is_complete || made.done != known.done {
            known.done = made.done;
            known.moved_at = Instant::now();
        }
        if known.moved_at.elapsed() < Duration::from_millis(self.config.query.load_timeout_ms) {
            return Ok(());
        }
        let why = self.runs.failure(id).or_else(|| board.obstacle(id));
        let why = why.unwrap_or_else(|| "no query node could load it".to_owned());
        let Some(release) = self.release_of(facts, target)? else {
            // New replicas stay, because the others go on serving. Only the callers stop waiting.
            if lacks_replicas {
                board.set_abandoned(id, Some(why));
            }
            return Ok(());
        };
        tracing::warn!(collection = id, percent = made.percent, why, "a load makes no progress; giving it up");
        board.set_abandoned(id, Some(why));
        self.propose(id, Command::Load(release));
        Ok(())
    }

    /// Returns the command that takes back the request. After a request for partitions, those that are searched
    /// already stay, and so do those that were created later.
    fn release_of(&self, facts: &Facts, target: &Target) -> io::Result<Option<LoadCommand>> {
        let collection_id = facts.load.collection_id;
        let whole = LoadCommand::ReleaseCollection(ReleaseCollection { collection_id });
        if facts.recorded.target_version == 0 {
            return Ok(Some(whole));
        }
        let segments = target.channels.values().flat_map(|channel| channel.sealed.values());
        let mut waiting: BTreeSet<i64> = segments.map(|sealed| sealed.partition).collect();
        waiting.retain(|id| facts.recorded.partitions.binary_search(id).is_err());
        let requested_ts = if facts.load.requested_ts > 0 { facts.load.requested_ts } else { facts.load.updated_ts };
        let mut requested = self.leader.view()?.partitions(collection_id)?;
        requested.retain(|partition| waiting.contains(&partition.id) && partition.created_ts <= requested_ts);
        let partitions: Vec<i64> = requested.iter().map(|partition| partition.id).collect();
        let release = ReleasePartitions { collection_id, partitions, ts: facts.load.updated_ts.saturating_add(1) };
        // A collection with fewer partitions would count as loaded, and its callers would succeed. Milvus releases too.
        let command = if facts.recorded.is_whole_awaited { whole } else { LoadCommand::ReleasePartitions(release) };
        Ok((!requested.is_empty()).then_some(command))
    }
}
