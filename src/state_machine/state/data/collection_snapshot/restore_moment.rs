//! Starts a restore of a collection as it was at a moment. Its snapshot is hidden, and lives only for this restore.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{DEFINITIONS, FLUSHING, RestoreSnapshot};
use crate::error::Rejection;
use crate::pb::store::{self, CollectionSnapshotState};
use crate::state::catalog::name;
use crate::state::cluster::id;
use crate::state::data::history::HistoryView;
use crate::state::engine::reply::CollectionCreated;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Creates a collection from the definition of a moment. The job then waits for the moment's segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreMoment {
    pub at_ms: u64,
    /// The window of a database without its own.
    pub drop_tolerance_ms: u64,
    /// Its `name` is not used.
    pub restore: RestoreSnapshot,
}

impl Apply for RestoreMoment {
    const NAME: &'static str = "restore_moment";
    type Reply = CollectionCreated;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionCreated, ApplyError> {
        let collection_id = self.restore.collection_id;
        let history = HistoryView::new(ctx.txn);
        let past = history.collection(collection_id)?.ok_or(Rejection::CollectionIdNotFound { id: collection_id })?;
        let (moment, definition) = history.check(&past, self.at_ms, self.drop_tolerance_ms, ctx.now_ms)?;
        let (database, source) = past.row_at(moment).unwrap_or((&past.database, &past.collection));
        let row = store::CollectionSnapshot {
            id: id::alloc(ctx, 1)?,
            collection_id,
            name: format!("{database}.{}", source.name),
            state: CollectionSnapshotState::Flushing.into(),
            created_ms: ctx.now_ms,
            partitions: definition.partitions.iter().map(|partition| partition.id).collect(),
            indexes: definition.indexes.iter().map(|index| index.id).collect(),
            database: database.to_owned(),
            collection: source.name.clone(),
            moment: Some(store::SnapshotMoment {
                at_ms: moment.at_ms,
                end_ts: moment.end_ts,
                after_partition: i64::MIN,
                ..store::SnapshotMoment::default()
            }),
            ..store::CollectionSnapshot::default()
        };
        DEFINITIONS.put(ctx.txn, &row.id, &definition);
        FLUSHING.put(ctx.txn, &(collection_id, row.id), &store::SnapshotFlush::default());
        self.restore.begin(ctx, row, definition)
    }
}

impl fmt::Display for RestoreMoment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RestoreSnapshot { collection_id, database, new_name, .. } = &self.restore;
        let database = name::escape(name::database_or_default(database));
        write!(f, "restore collection={collection_id} at_ms={} as {database}.{}", self.at_ms, name::escape(new_name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::DdlLimits;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let limits = DdlLimits {
            max_databases: 8,
            max_collections: 9,
            max_collections_per_database: 10,
            max_partitions: 11,
            max_shards: 12,
            max_general_capacity: 13,
        };
        let restore = RestoreSnapshot {
            collection_id: 1,
            name: String::new(),
            database: "d".into(),
            new_name: "n".into(),
            ts: 7,
            limits,
        };
        let command = Box::new(RestoreMoment { at_ms: 5, drop_tolerance_ms: 6, restore });
        let created = CollectionCreated { collection_id: 100, existed: true };
        assert_stored_as(command, created, ["011f10050602000164016e0708090a0b0c0d", "0105c801"]);
    }
}
