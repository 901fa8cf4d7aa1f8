//! Deletes finished broadcasts after their retention time, and the oldest ones if there are too many.

use std::io;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::config::{self, LiveConfig};
use roost_core::pb::store::BroadcastState;
use roost_core::state::limits::MAX_NAMED_BROADCASTS;
use roost_core::state::{BroadcastCommand, Command};

/// Periodically deletes old broadcasts while this node leads.
pub struct Sweeper {
    pub config: LiveConfig,
}

#[tonic::async_trait]
impl LeaderTask for Sweeper {
    fn name(&self) -> &'static str {
        "broadcast sweeper"
    }

    async fn run(&self, leader: &Leader) {
        let mut changes = self.config.changes();
        loop {
            if let Err(error) = self.clean(leader).await {
                tracing::warn!(term = leader.term(), %error, "could not delete old broadcasts; retrying");
            }
            let interval = Duration::from_millis(self.config.get().broadcast.sweep_interval_ms);
            let _ = tokio::time::timeout(interval, changes.changed()).await;
        }
    }
}

impl Sweeper {
    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let mut after = None;
        loop {
            let (old, last) = self.old(leader, after)?;
            if !old.is_empty() {
                let command = Command::Broadcast(BroadcastCommand::Sweep { ids: old });
                leader.propose(command).await?;
            }
            if last.is_none() {
                return Ok(());
            }
            after = last;
            tokio::task::yield_now().await;
        }
    }

    /// Returns the old broadcasts of the next page, and the last id on that page.
    fn old(&self, leader: &Leader, after: Option<i64>) -> io::Result<(Vec<i64>, Option<i64>)> {
        let view = leader.view()?;
        let (broadcasts, now_ms) = (view.broadcasts(), view.clock_ms()?);
        let config::Broadcast { tombstone_max_count, tombstone_lifetime_ms, .. } = self.config.get().broadcast;
        let mut too_many = broadcasts.totals()?.tombstones.saturating_sub(tombstone_max_count);
        let ids = broadcasts.ids(BroadcastState::Tombstone, after, MAX_NAMED_BROADCASTS)?;
        let last = ids.last().copied();
        let mut old = Vec::new();
        for id in ids {
            let Some(row) = broadcasts.task(id)? else { continue };
            if too_many > 0 || now_ms.saturating_sub(row.tombstone_ms) > tombstone_lifetime_ms {
                too_many = too_many.saturating_sub(1);
                old.push(id);
            }
        }
        Ok((old, last))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_core::cluster::proposer::Proposer;
    use roost_core::state::broadcast::{Acked, Submit};
    use roost_core::state::{BroadcastReply, Reply};
    use roost_core::testing::SoloReplica;

    use super::*;

    const VCHANNEL: &str = "by-dev-rootcoord-dml_0_7v0";

    async fn propose(proposer: &Proposer, command: BroadcastCommand) -> BroadcastReply {
        match proposer.propose_internal(1, Command::Broadcast(command)).await.unwrap() {
            Reply::Broadcast(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    /// Returns a leader with six broadcasts, of which 0 to 4 are finished, and their ids.
    async fn six_broadcasts() -> (Leader, Vec<i64>) {
        let replica = SoloReplica::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.settled_for(1);
        replica.lead(1);
        let proposer = Proposer::new(replica.clone(), clock);
        let mut ids = Vec::new();
        for _ in 0..6 {
            let submit = Submit {
                message_type: 5,
                payload: Vec::new(),
                properties: Vec::new(),
                vchannels: vec![VCHANNEL.into()],
                keys: Vec::new(),
                ack_sync_up: false,
            };
            let BroadcastReply::Submitted { id } = propose(&proposer, BroadcastCommand::Submit(submit)).await else {
                panic!("not submitted");
            };
            ids.push(id);
        }
        for &id in &ids[..5] {
            propose(&proposer, BroadcastCommand::Begin { ids: vec![id] }).await;
            let checkpoints = vec![(VCHANNEL.to_owned(), Vec::new())];
            propose(&proposer, BroadcastCommand::Acked(Acked { id, checkpoints, finish: true })).await;
        }
        (Leader::new(proposer, 1), ids)
    }

    fn left(leader: &Leader) -> Vec<i64> {
        let rows = leader.view().unwrap().broadcasts().tasks(None, usize::MAX).unwrap();
        rows.into_iter().map(|row| row.id).collect()
    }

    #[tokio::test]
    async fn excess_broadcasts_are_deleted_when_the_limit_falls_and_pending_ones_stay() {
        let (leader, ids) = six_broadcasts().await;
        let sweeper = Sweeper { config: LiveConfig::default() };
        sweeper.clean(&leader).await.unwrap();
        assert_eq!(left(&leader), ids);
        let lowered = async {
            let mut lower = config::Config::default();
            lower.broadcast.tombstone_max_count = 2;
            sweeper.config.replace(lower);
            while left(&leader) != ids[3..] {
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
