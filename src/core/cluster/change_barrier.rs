//! Changes of the catalogue that other parts must receive before the caller gets its answer.

use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::state::{Command, CreatePartition, DropPartition, Reply};

/// Delays the answer to a change of the catalogue.
#[tonic::async_trait]
pub trait ChangeBarrier: Send + Sync {
    /// Waits until an applied change can be used. Fails if that is not so when the call's time ends.
    async fn wait(&self, call: &Call, change: &Change) -> Result<(), CallError>;
}

/// What must receive a change.
#[derive(Clone, Debug)]
pub enum Change {
    /// The logs of this collection, and the proxies.
    Collection(i64),
    /// The same, for the collection of a partition. The name may denote another collection by now.
    Partition { database: String, collection: String, id: Option<i64> },
    /// The proxies.
    Cached,
    /// Only the control channel. Calls about indexes and loads wait for nodes in their own way.
    Noticed,
}

impl Change {
    /// Returns the change of a command whose reply does not tell it.
    pub fn by(command: &Command) -> Option<Change> {
        match command {
            Command::Index(_) | Command::Load(_) => Some(Change::Noticed),
            Command::CreatePartition(CreatePartition { database, collection, .. })
            | Command::DropPartition(DropPartition { database, collection, .. }) => {
                Some(Change::Partition { database: database.clone(), collection: collection.clone(), id: None })
            }
            other => other.is_sent_to_secondaries().then_some(Change::Cached),
        }
    }

    /// Adds what the command's reply tells.
    pub fn with_reply(self, reply: &Reply) -> Change {
        let id = match *reply {
            Reply::PartitionCreated { partition_id, .. } => Some(partition_id),
            Reply::PartitionDropped { partition_id } => partition_id,
            _ => None,
        };
        match self {
            Change::Partition { database, collection, .. } => Change::Partition { database, collection, id },
            other => Change::answered_by(reply).unwrap_or(other),
        }
    }

    /// Returns the change that a reply tells of.
    pub fn answered_by(reply: &Reply) -> Option<Change> {
        match *reply {
            Reply::CollectionCreated { collection_id, .. }
            | Reply::CollectionAltered { collection_id, .. }
            | Reply::CollectionDropped { collection_id: Some(collection_id) } => {
                Some(Change::Collection(collection_id))
            }
            Reply::AccessChanged => Some(Change::Cached),
            _ => None,
        }
    }
}
