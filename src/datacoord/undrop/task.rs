//! The leader task that finishes undrops (recoveries of dropped collections), and deletes obsolete drop records.

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_config::LiveConfig;
use roost_state_machine::pb::store::DroppedState;
use roost_state_machine::state::DdlLimits;
use roost_state_machine::state::undrop::{AdvanceDropped, UndropView};

/// Maximum number of collections per round.
const PAGE_SIZE: usize = 64;

pub(crate) struct DroppedCollectionTask {
    pub config: LiveConfig,
}

#[tonic::async_trait]
impl CleanupTask for DroppedCollectionTask {
    fn name(&self) -> &'static str {
        "dropped collections"
    }

    /// Executes one step for each collection in turn, so that a large one does not delay others.
    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        loop {
            let due = self.due_collections(leader)?;
            let mut has_more = due.len() == PAGE_SIZE;
            for collection_id in due {
                has_more |= self.step(leader, collection_id).await?;
            }
            if !has_more {
                return Ok(());
            }
        }
    }
}

impl DroppedCollectionTask {
    fn due_collections(&self, leader: &Leader) -> Result<Vec<i64>, CallError> {
        let drop_tolerance_ms = self.config.get().object_storage.gc_drop_tolerance_ms;
        let view = leader.view()?;
        let dropped = UndropView::new(view.as_ref());
        let mut due = Vec::new();
        for id in dropped.due(drop_tolerance_ms, PAGE_SIZE)? {
            // A garbage collection pause keeps a dropped collection recoverable, even if it has no files.
            let is_retained = dropped.get(id)?.is_some_and(|row| row.state() == DroppedState::Kept);
            if !(is_retained && view.garbage().is_paused(id)?) {
                due.push(id);
            }
        }
        Ok(due)
    }

    /// Returns true if the collection needs another step right away.
    async fn step(&self, leader: &Leader, collection_id: i64) -> Result<bool, CallError> {
        let config = self.config.get();
        let drop_tolerance_ms = config.object_storage.gc_drop_tolerance_ms;
        let step = AdvanceDropped { collection_id, drop_tolerance_ms, limits: DdlLimits::from(&config.limits) };
        Ok(leader.propose(step).await?.more)
    }
}
