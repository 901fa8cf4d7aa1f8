//! Deletes finished broadcasts after their retention time, and the oldest ones if there are too many.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::config;
use roost_core::pb::store::BroadcastState;
use roost_core::state::limits::MAX_NAMED_BROADCASTS;
use roost_core::state::{BroadcastCommand, Command};

/// Periodically deletes old broadcasts while this node leads.
pub struct Sweeper {
    pub settings: Arc<config::Broadcast>,
}

#[tonic::async_trait]
impl Cleanup for Sweeper {
    fn name(&self) -> &'static str {
        "broadcast sweeper"
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.settings.sweep_interval_ms)
    }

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
}

impl Sweeper {
    /// Returns the old broadcasts of the next page, and the last id on that page.
    fn old(&self, leader: &Leader, after: Option<i64>) -> io::Result<(Vec<i64>, Option<i64>)> {
        let view = leader.view()?;
        let (broadcasts, now_ms) = (view.broadcasts(), view.clock_ms()?);
        let config::Broadcast { tombstone_max_count, tombstone_lifetime_ms, .. } = *self.settings;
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
    use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_core::cluster::proposer::Proposer;
    use roost_core::cluster::replica::Replica;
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

    /// Sweeps six broadcasts, of which 0 to 4 are finished. Returns all ids and those that are left.
    async fn swept(settings: config::Broadcast) -> (Vec<i64>, Vec<i64>) {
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
        let sweeper = Sweeper { settings: Arc::new(settings) };
        sweeper.clean(&Leader::new(proposer, 1)).await.unwrap();
        let view = replica.view().unwrap();
        let left = view.broadcasts().tasks(None, usize::MAX).unwrap();
        (ids, left.into_iter().map(|row| row.id).collect())
    }

    #[tokio::test]
    async fn excess_broadcasts_are_deleted_and_pending_ones_stay() {
        let (ids, left) = swept(config::Broadcast { tombstone_max_count: 2, ..Default::default() }).await;
        assert_eq!(left, ids[3..]);
        let (ids, left) = swept(config::Broadcast::default()).await;
        assert_eq!(left, ids);
    }
}
