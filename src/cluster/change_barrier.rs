//! Delays the response to a catalog change until the change has reached the WAL and the proxies that depend on it.

use roost_state_machine::state::{Apply, Command, CreatePartition, DropPartition, Flags, Reply};

use crate::call::Call;
use crate::call_error::CallError;

#[tonic::async_trait]
pub trait ChangeBarrier: Send + Sync {
    /// Waits until an applied change has propagated. Fails if the call's deadline expires first.
    async fn wait(&self, call: &Call, scope: &BarrierScope) -> Result<(), CallError>;
}

/// The components that a catalog change must reach before the caller gets a response.
#[derive(Clone, Debug)]
pub enum BarrierScope {
    /// The WALs of this collection, and the proxies.
    Collection(i64),
    /// The WALs of a partition's collection, and the proxies. The name may refer to another collection by now.
    Partition {
        database: String,
        collection: String,
        id: Option<i64>,
    },
    ProxyCaches,
    /// Only the WAL's control channel. Index and load requests wait for worker nodes separately.
    ControlChannel,
}

impl BarrierScope {
    /// Returns the scope for commands whose reply alone does not determine it.
    pub fn from_command(command: &Command) -> Option<BarrierScope> {
        match command {
            Command::Index(_) | Command::Load(_) => Some(BarrierScope::ControlChannel),
            Command::CreatePartition(CreatePartition { database, collection, .. })
            | Command::DropPartition(DropPartition { database, collection, .. }) => {
                Some(BarrierScope::Partition { database: database.clone(), collection: collection.clone(), id: None })
            }
            other => other.flags().contains(Flags::CATALOG).then_some(BarrierScope::ProxyCaches),
        }
    }

    /// Refines the scope with the ids in the command's reply.
    pub fn with_reply(self, reply: &Reply) -> BarrierScope {
        let id = match *reply {
            Reply::PartitionCreated { partition_id, .. } => Some(partition_id),
            Reply::PartitionDropped { partition_id } => partition_id,
            _ => None,
        };
        match self {
            BarrierScope::Partition { database, collection, .. } => {
                BarrierScope::Partition { database, collection, id }
            }
            other => BarrierScope::from_reply(reply).unwrap_or(other),
        }
    }

    pub fn from_reply(reply: &Reply) -> Option<BarrierScope> {
        match *reply {
            Reply::CollectionCreated { collection_id, .. }
            | Reply::CollectionAltered { collection_id, .. }
            | Reply::CollectionDropped { collection_id: Some(collection_id) } => {
                Some(BarrierScope::Collection(collection_id))
            }
            Reply::AccessChanged => Some(BarrierScope::ProxyCaches),
            _ => None,
        }
    }
}
