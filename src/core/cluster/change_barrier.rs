//! Changes of the catalogue that other parts must receive before the caller gets its answer.

use std::time::Instant;

use crate::state::{Command, CreatePartition, DropPartition, Reply};

/// Delays the answer to a change of the catalogue.
#[tonic::async_trait]
pub trait ChangeBarrier: Send + Sync {
    /// Waits until WALs and proxies have an applied change, at most until `deadline`.
    async fn wait(&self, change: &Change, reply: &Reply, deadline: Instant);
}

/// A change that WALs and proxies must receive.
pub enum Change {
    /// The reply names the collection, if the change is about one.
    Named,
    /// A partition of this collection changed.
    Partition { database: String, collection: String },
}

impl Change {
    /// Returns `None` if the caller need not wait. Calls about indexes and loads wait in their own way.
    pub fn by(command: &Command) -> Option<Change> {
        match command {
            Command::Index(_) | Command::Load(_) => None,
            Command::CreatePartition(CreatePartition { database, collection, .. })
            | Command::DropPartition(DropPartition { database, collection, .. }) => {
                Some(Change::Partition { database: database.clone(), collection: collection.clone() })
            }
            other => other.is_sent_to_secondaries().then_some(Change::Named),
        }
    }
}
