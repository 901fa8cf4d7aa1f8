//! Follows the log on the leader, and reads again only what changed.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use super::Usage;
use super::usage::Stale;
use crate::cluster::replica::{Change, ChangeFeed, Replica};
use crate::config::Protections;

/// The usage of disk space during one term.
pub struct DiskUsageTracker {
    replica: Arc<dyn Replica>,
    /// The settings from which the usage was calculated.
    protections: Protections,
    changes: ChangeFeed,
    stale: Stale,
    usage: Usage,
}

impl DiskUsageTracker {
    /// The first update reads everything.
    pub fn new(replica: Arc<dyn Replica>) -> Self {
        // Subscribes before reading the tables, so that no event is missed.
        let changes = replica.changes();
        let stale = Stale { everything: true, ..Stale::default() };
        DiskUsageTracker { replica, protections: Protections::default(), changes, stale, usage: Usage::default() }
    }

    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    /// Runs other work to its end, and records changes meanwhile. Without this the subscription would fall behind.
    pub async fn during<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        loop {
            let change = tokio::select! {
                // Changes that have already arrived come first.
                biased;
                change = self.changes.next() => change,
                done = &mut other => return done,
            };
            match change {
                Change::Events(events) => events.iter().for_each(|event| self.stale.record(event)),
                Change::Reset => self.stale.everything = true,
            }
        }
    }

    /// Updates the usage with the recorded changes. Other quotas than before apply to all scopes.
    pub async fn update(&mut self, protections: &Protections) -> io::Result<()> {
        self.stale.everything |= self.protections.disk != protections.disk;
        self.protections = protections.clone();
        let stale = std::mem::take(&mut self.stale);
        if stale.is_empty() {
            return Ok(());
        }
        let replica = self.replica.clone();
        let protections = protections.clone();
        let mut usage = std::mem::take(&mut self.usage);
        // Reading everything takes long.
        let reading = tokio::task::spawn_blocking(move || {
            usage.update(replica.view()?.as_ref(), &stale, &protections)?;
            Ok::<_, io::Error>(usage)
        });
        let read = self.during(reading).await.unwrap_or_else(|error| Err(io::Error::other(error)));
        // After an error, everything is read again.
        self.stale.everything |= read.is_err();
        self.usage = read?;
        Ok(())
    }
}
