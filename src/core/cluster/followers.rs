//! Changes of the catalogue that other parts must receive before the caller gets its answer.

use std::time::Instant;

use crate::state::{Command, CreatePartition, DropPartition, Reply};

/// Receives changes of the catalogue.
#[tonic::async_trait]
pub trait Followers: Send + Sync {
    /// Handles a change after the leader has applied it. The caller waits until `deadline`.
    async fn hear(&self, change: &Change, reply: &Reply, deadline: Instant);
}

/// A change that followers must receive.
pub enum Change {
    /// The reply names the collection, if the change is about one.
    Named,
    /// A partition of this collection changed.
    Partition { database: String, collection: String },
}

impl Change {
    /// Returns `None` if the caller need not wait for followers. Indexes and loads have followers of their own.
    pub fn by(command: &Command) -> Option<Change> {
        match command {
            Command::Index(_) | Command::Load(_) => None,
            Command::CreatePartition(CreatePartition { database, collection, .. })
            | Command::DropPartition(DropPartition { database, collection, .. }) => {
                Some(Change::Partition { database: database.clone(), collection: collection.clone() })
            }
            other => other.is_replicated().then_some(Change::Named),
        }
    }
}
