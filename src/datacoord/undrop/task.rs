//! The leader task that finishes undrops, and deletes what drops remember once it is of no use.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::config::LiveConfig;
use roost_core::pb::store::DroppedState;
use roost_core::state::undrop::{TendDropped, UndropView};
use roost_core::state::{CollectionChange, Command, Limits, Reply};

/// Collections that are read at once.
const PAGE: usize = 64;

pub(crate) struct DroppedCollections {
    pub config: LiveConfig,
}

#[tonic::async_trait]
impl Cleanup for DroppedCollections {
    fn name(&self) -> &'static str {
        "dropped collections"
    }

    /// Executes one step for each collection in turn, so that a large one does not delay others.
    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        loop {
            let due = self.due(leader)?;
            let mut more = due.len() == PAGE;
            for collection_id in due {
                more |= self.step(leader, collection_id).await?;
            }
            if !more {
                return Ok(());
            }
        }
    }
}

impl DroppedCollections {
    fn due(&self, leader: &Leader) -> Result<Vec<i64>, CallError> {
        let drop_tolerance_ms = self.config.get().object_storage.gc_drop_tolerance_ms;
        let view = leader.view()?;
        let dropped = UndropView::new(view.as_ref());
        let mut due = Vec::new();
        for id in dropped.due(drop_tolerance_ms, PAGE)? {
            // A pause also keeps a collection that has no files.
            let is_kept = dropped.get(id)?.is_some_and(|row| row.state() == DroppedState::Kept);
            if !(is_kept && view.garbage().is_paused(id)?) {
                due.push(id);
            }
        }
        Ok(due)
    }

    /// Returns whether another step follows at once.
    async fn step(&self, leader: &Leader, collection_id: i64) -> Result<bool, CallError> {
        let config = self.config.get();
        let drop_tolerance_ms = config.object_storage.gc_drop_tolerance_ms;
        let step = TendDropped { collection_id, drop_tolerance_ms, limits: Limits::from(&config.limits) };
        let command = Command::Collection(CollectionChange::TendDropped(step));
        Ok(leader.propose(command).await? == Reply::CollectionErased { more: true })
    }
}
