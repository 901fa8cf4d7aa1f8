//! The leader task that finishes undrops, and deletes what drops remember once it is of no use.

use std::sync::Arc;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::LeaderTerm;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::state::undrop::{TendDropped, UndropView};
use roost_core::state::{CollectionChange, Command, Limits, Reply};

/// Collections that are read at once.
const PAGE: usize = 64;

pub(crate) struct DroppedCollections {
    pub replica: Arc<dyn Replica>,
    pub proposer: Arc<Proposer>,
    pub drop_tolerance_ms: u64,
    pub limits: Limits,
}

#[tonic::async_trait]
impl Cleanup for DroppedCollections {
    fn name(&self) -> &'static str {
        "dropped collections"
    }

    fn proposer(&self) -> &Proposer {
        &self.proposer
    }

    /// Executes one step for each collection in turn, so that a large one does not delay others.
    async fn clean(&self, leading: LeaderTerm) -> Result<(), CallError> {
        loop {
            let due = self.due()?;
            let mut more = due.len() == PAGE;
            for collection_id in due {
                more |= self.step(leading, collection_id).await?;
            }
            if !more {
                return Ok(());
            }
        }
    }
}

impl DroppedCollections {
    fn due(&self) -> Result<Vec<i64>, CallError> {
        Ok(UndropView::new(self.replica.view()?.as_ref()).due(self.drop_tolerance_ms, PAGE)?)
    }

    /// Returns whether another step follows at once.
    async fn step(&self, leading: LeaderTerm, collection_id: i64) -> Result<bool, CallError> {
        let step = TendDropped { collection_id, drop_tolerance_ms: self.drop_tolerance_ms, limits: self.limits };
        let command = Command::Collection(CollectionChange::TendDropped(step));
        Ok(self.proposer.propose_internal(leading.term, command).await? == Reply::CollectionErased { more: true })
    }
}
