//! Follows the log on the leader, and reads again only what changed.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::broadcast::error::RecvError;

use super::Usage;
use super::usage::Stale;
use crate::cluster::replica::{Events, Replica};
use crate::config::Quota;

/// The usage of disk space during one term.
pub struct Follower {
    replica: Arc<dyn Replica>,
    quota: Arc<Quota>,
    events: Events,
    stale: Stale,
    usage: Usage,
}

impl Follower {
    /// The first update reads everything.
    pub fn new(replica: Arc<dyn Replica>, quota: Arc<Quota>) -> Self {
        // Subscribes before reading the tables, so that no event is missed.
        let events = replica.events();
        let stale = Stale { everything: true, ..Stale::default() };
        Follower { replica, quota, events, stale, usage: Usage::default() }
    }

    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    /// Runs other work to its end, and records changes meanwhile. Without this the subscription would fall behind.
    pub async fn during<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        loop {
            let batch = tokio::select! {
                // Changes that have already arrived come first.
                biased;
                batch = self.events.recv() => batch,
                done = &mut other => return done,
            };
            match batch {
                // An empty batch means that a snapshot replaced the tables.
                Ok(batch) if batch.events.is_empty() => self.stale.everything = true,
                Ok(batch) => batch.events.iter().for_each(|event| self.stale.record(event)),
                Err(RecvError::Lagged(_)) => self.stale.everything = true,
                Err(RecvError::Closed) => return other.await,
            }
        }
    }

    /// Updates the usage with the recorded changes.
    pub async fn update(&mut self) -> io::Result<()> {
        let stale = std::mem::take(&mut self.stale);
        if stale.is_empty() {
            return Ok(());
        }
        let (replica, quota, mut usage) = (self.replica.clone(), self.quota.clone(), std::mem::take(&mut self.usage));
        // Reading everything takes long.
        let reading = tokio::task::spawn_blocking(move || {
            usage.update(replica.view()?.as_ref(), &stale, &quota.protections)?;
            Ok::<_, io::Error>(usage)
        });
        let read = self.during(reading).await.unwrap_or_else(|error| Err(io::Error::other(error)));
        // After an error, everything is read again.
        self.stale.everything |= read.is_err();
        self.usage = read?;
        Ok(())
    }
}
