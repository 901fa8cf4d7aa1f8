//! Deletes finished broadcasts after their retention time, and the oldest ones if there are too many.

use std::io;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::{self as config, LiveConfig};
use roost_state_machine::pb::store::BroadcastState;
use roost_state_machine::state::engine::limits::MAX_BROADCAST_BATCH;
use roost_state_machine::state::streaming::broadcast::SweepBroadcasts;

pub struct BroadcastSweeper {
    pub config: LiveConfig,
}

#[tonic::async_trait]
impl LeaderTask for BroadcastSweeper {
    fn name(&self) -> &'static str {
        "broadcast sweeper"
    }

    async fn run(&self, leader: &Leader) {
        let mut changes = self.config.subscribe();
        loop {
            if let Err(error) = self.clean(leader).await {
                tracing::warn!(term = leader.term(), %error, "could not delete old broadcasts; retrying");
            }
            let interval = Duration::from_millis(self.config.get().broadcast.sweep_interval_ms);
            let _ = tokio::time::timeout(interval, changes.changed()).await;
        }
    }
}

impl BroadcastSweeper {
    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let mut after = None;
        loop {
            let (expired, last) = self.find_expired(leader, after)?;
            if !expired.is_empty() {
                leader.propose(SweepBroadcasts { ids: expired }).await?;
            }
            if last.is_none() {
                return Ok(());
            }
            after = last;
            tokio::task::yield_now().await;
        }
    }

    /// Returns the broadcasts to delete from the next page, and the last id on that page.
    fn find_expired(&self, leader: &Leader, after: Option<i64>) -> io::Result<(Vec<i64>, Option<i64>)> {
        let view = leader.view()?;
        let broadcasts = view.broadcasts();
        let now_ms = view.clock_ms()?;
        let config::BroadcastConfig { tombstone_max_count, tombstone_lifetime_ms, .. } = self.config.get().broadcast;
        let mut excess = broadcasts.totals()?.tombstones.saturating_sub(tombstone_max_count);
        let ids = broadcasts.ids(BroadcastState::Tombstone, after, MAX_BROADCAST_BATCH)?;
        let last = ids.last().copied();
        let mut expired = Vec::new();
        for id in ids {
            let Some(row) = broadcasts.task(id)? else { continue };
            if excess > 0 || now_ms.saturating_sub(row.tombstone_ms) > tombstone_lifetime_ms {
                excess = excess.saturating_sub(1);
                expired.push(id);
            }
        }
        Ok((expired, last))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use roost_cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_cluster::proposer::Proposer;
    use roost_cluster::testing::SoloRaftNode;
    use roost_state_machine::state::streaming::broadcast::BeginBroadcasts;
    use roost_state_machine::state::streaming::broadcast::{AckBroadcast, SubmitBroadcast};

    use super::*;

    const VCHANNEL: &str = "by-dev-rootcoord-dml_0_7v0";

    /// Returns a leader with six broadcasts, of which 0 to 4 are finished, and their ids.
    async fn six_broadcasts() -> (Leader, Vec<i64>) {
        let raft = SoloRaftNode::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.mark_verified(1);
        raft.lead(1);
        let proposer = Proposer::new(raft.clone(), clock);
        let mut ids = Vec::new();
        for _ in 0..6 {
            let submit = SubmitBroadcast {
                message_type: 5,
                payload: Vec::new(),
                properties: Vec::new(),
                vchannels: vec![VCHANNEL.into()],
                keys: Vec::new(),
                ack_sync_up: false,
            };
            ids.push(proposer.propose_internal(1, submit).await.unwrap().id);
        }
        for &id in &ids[..5] {
            proposer.propose_internal(1, BeginBroadcasts { ids: vec![id] }).await.unwrap();
            let checkpoints = vec![(VCHANNEL.to_owned(), Vec::new())];
            proposer.propose_internal(1, AckBroadcast { id, checkpoints, finish: true }).await.unwrap();
        }
        (Leader::new(proposer, 1), ids)
    }

    fn remaining_ids(leader: &Leader) -> Vec<i64> {
        let rows = leader.view().unwrap().broadcasts().tasks(None, usize::MAX).unwrap();
        rows.into_iter().map(|row| row.id).collect()
    }

    #[tokio::test]
    async fn excess_broadcasts_are_deleted_when_the_limit_falls_and_pending_ones_stay() {
        let (leader, ids) = six_broadcasts().await;
        let sweeper = BroadcastSweeper { config: LiveConfig::default() };
        sweeper.clean(&leader).await.unwrap();
        assert_eq!(remaining_ids(&leader), ids);
        let lowered = async {
            let mut lower = config::Config::default();
            lower.broadcast.tombstone_max_count = 2;
            sweeper.config.replace(lower);
            while remaining_ids(&leader) != ids[3..] {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        // The sweeper goes to sleep first, and its interval is longer than this test waits.
        tokio::select! {
            biased;
            () = sweeper.run(&leader) => panic!("the sweeper has ended"),
            waited = tokio::time::timeout(Duration::from_secs(30), lowered) => waited.unwrap(),
        }
    }
}
