//! The leader task that makes restored collections writable again. See `state/cluster/backup/reopen.rs`.

use std::io;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup::RequestBackup;
use roost_state_machine::state::reopen::{self, ReopenCollection, Repair};
use roost_state_machine::state::streaming::replayed_drop;

use crate::{DataCoord, FlushError, Flusher};

const CONCURRENT_REPAIRS: usize = 16;
/// A flush waits for the replay of its WALs. The next round tries again.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// A collection that differs from what its WALs say.
#[derive(Clone, Debug)]
pub struct ClosedCollection {
    pub database: String,
    pub name: String,
    pub repair: Repair,
}

impl std::fmt::Display for ClosedCollection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.database, self.name)?;
        match self.repair {
            Repair::Wait(reason) | Repair::Manual(reason) => write!(f, " ({reason})"),
            Repair::Announce | Repair::NewChannels => Ok(()),
        }
    }
}

pub(super) fn closed_collections(view: &View<'_>) -> io::Result<Vec<ClosedCollection>> {
    let describe = |(row, repair): (store::Collection, Repair)| {
        let database = view.database_by_id(row.database_id)?.unwrap_or_default().name;
        Ok(ClosedCollection { database, name: row.name, repair })
    };
    plan_all(view)?.into_iter().map(describe).collect()
}

fn plan_all(view: &View<'_>) -> io::Result<Vec<(store::Collection, Repair)>> {
    let is_supported = view.rules()?.backups_record_cuts();
    let plan = |row: store::Collection| match reopen::plan(view.as_ref(), &row)? {
        Repair::Announce | Repair::NewChannels if !is_supported => {
            Ok((row, Repair::Wait("the upgrade of Roost is not finished")))
        }
        repair => Ok((row, repair)),
    };
    replayed_drop::closed_collections(view.as_ref())?.into_iter().map(plan).collect()
}

pub(crate) struct ReopenTask(pub DataCoord);

#[tonic::async_trait]
impl CleanupTask for ReopenTask {
    fn name(&self) -> &'static str {
        "restored collections"
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let mut due = plan_all(&leader.view()?)?;
        due.retain(|(_, repair)| matches!(repair, Repair::Announce | Repair::NewChannels));
        if due.is_empty() {
            return Ok(());
        }
        let flusher = self.0.flusher(leader);
        let repairs = stream::iter(due).map(|(row, repair)| self.repair(leader, &flusher, row, repair));
        let repaired: Vec<Option<Repair>> = repairs.buffer_unordered(CONCURRENT_REPAIRS).collect().await;
        // An older backup lacks the new vchannels, so its restore would not replay them.
        if repaired.contains(&Some(Repair::NewChannels)) && self.0.config.get().backup.schedule.is_some() {
            leader.propose(RequestBackup).await?;
        }
        Ok(())
    }
}

impl ReopenTask {
    /// Returns the repair if it has succeeded.
    async fn repair(
        &self,
        leader: &Leader,
        flusher: &Flusher,
        row: store::Collection,
        repair: Repair,
    ) -> Option<Repair> {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let reopen = async {
            // A node that read a partition's drop again would take the partition's new segments for dropped ones.
            if repair == Repair::Announce {
                flusher.flush(&row, deadline).await?;
            }
            let ts = self.0.oracle.allocate(1, deadline).await.map_err(CallError::from)?;
            let command = ReopenCollection { collection_id: row.id, ts };
            Ok::<_, FlushError>(leader.propose(command).await?)
        };
        match reopen.await {
            Ok(_) => {
                tracing::info!(collection = row.id, ?repair, "a restored collection takes writes again");
                Some(repair)
            }
            Err(error) => {
                tracing::warn!(collection = row.id, %error, "a restored collection is not reopened yet");
                None
            }
        }
    }
}
