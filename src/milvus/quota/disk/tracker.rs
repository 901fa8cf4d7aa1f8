//! Tracks disk usage on the leader. It follows state machine events and rereads only the scopes that changed.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use roost_cluster::raft_node::{ChangeFeed, RaftNode, StateChange};
use roost_config::WriteProtections;

use super::DiskQuotaUsage;
use super::usage::StaleScopes;

/// The disk usage during one leader term.
pub struct DiskUsageTracker {
    raft: Arc<dyn RaftNode>,
    /// The settings from which the usage was calculated.
    protections: WriteProtections,
    changes: ChangeFeed,
    stale: StaleScopes,
    usage: DiskQuotaUsage,
}

impl DiskUsageTracker {
    /// The first update reads everything.
    pub fn new(raft: Arc<dyn RaftNode>) -> Self {
        // Subscribes before reading the tables, so that no event is missed.
        let changes = raft.changes();
        let stale = StaleScopes { all: true, ..StaleScopes::default() };
        DiskUsageTracker {
            raft,
            protections: WriteProtections::default(),
            changes,
            stale,
            usage: DiskQuotaUsage::default(),
        }
    }

    pub fn usage(&self) -> &DiskQuotaUsage {
        &self.usage
    }

    /// Awaits `future` while recording changes, so that the subscription does not fall behind.
    pub async fn track_during<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            let change = tokio::select! {
                // Changes that have already arrived come first.
                biased;
                change = self.changes.next() => change,
                output = &mut future => return output,
            };
            match change {
                StateChange::Events(events) => {
                    for event in events.iter() {
                        self.stale.record(event);
                    }
                }
                StateChange::Reset => self.stale.all = true,
            }
        }
    }

    /// Applies the recorded changes to the usage. If the quotas have changed, all scopes are recomputed.
    pub async fn update(&mut self, protections: &WriteProtections) -> io::Result<()> {
        self.stale.all |= self.protections.disk != protections.disk;
        self.protections = protections.clone();
        let stale = std::mem::take(&mut self.stale);
        if stale.is_empty() {
            return Ok(());
        }
        let raft = self.raft.clone();
        let protections = protections.clone();
        let mut usage = std::mem::take(&mut self.usage);
        // A full reload is slow, so use a blocking thread.
        let task = tokio::task::spawn_blocking(move || {
            usage.update(raft.view()?.as_ref(), &stale, &protections)?;
            Ok::<_, io::Error>(usage)
        });
        let result = self.track_during(task).await.unwrap_or_else(|error| Err(io::Error::other(error)));
        // After an error, everything is read again.
        self.stale.all |= result.is_err();
        self.usage = result?;
        Ok(())
    }
}
