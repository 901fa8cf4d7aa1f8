//! Forgets the changes that all delegators in use have; see `unserved`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Recorded;
use super::load::row::is_load_current;
use crate::pb::store;
use crate::state::engine::tables::SERVINGS;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Proposed by the leader once proxies have forgotten all delegators whose target is older than `min_version`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmChanges {
    pub collection_id: i64,
    /// The load's `updated_ts` as seen by the proposer. If the load has changed since, the command is a no-op.
    pub load_ts: u64,
    pub min_version: i64,
    /// The recorded changes that all targets from `min_version` on include; see `store::Serving`.
    pub imports: Vec<i64>,
    pub releases: Vec<i64>,
    pub truncation: Option<u64>,
}

impl Apply for ConfirmChanges {
    const NAME: &'static str = "confirm_served_changes";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let collection_id = self.collection_id;
        let old = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        let mut row = store::Serving { min_version: old.min_version.max(self.min_version), ..old.clone() };
        row.unserved_imports.retain(|job| !self.imports.contains(job));
        row.unserved_releases.retain(|partition| !self.releases.contains(partition));
        row.unserved_truncation.take_if(|index| Some(*index) == self.truncation);
        let changed = row != old && is_load_current(ctx.txn, collection_id, self.load_ts)?;
        if changed {
            SERVINGS.put(ctx.txn, &collection_id, &store::Serving { collection_id, ..row });
            // This evicts the delegators again, in case a proxy has cached a response that crossed the first eviction.
            ctx.events.push(Event::ServingChanged { collection_id });
        }
        Ok(Recorded { changed })
    }
}

impl fmt::Display for ConfirmChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "confirm served changes collection={} min_version={}", self.collection_id, self.min_version)
    }
}

impl ConfirmChanges {
    pub fn is_empty(&self) -> bool {
        self.imports.is_empty() && self.releases.is_empty() && self.truncation.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = ConfirmChanges {
            collection_id: 1,
            load_ts: 2,
            min_version: 3,
            imports: vec![4],
            releases: vec![5],
            truncation: Some(6),
        };
        assert_stored_as(command, Recorded { changed: true }, ["01160f0202060108010a0106", "01190001"]);
    }
}
