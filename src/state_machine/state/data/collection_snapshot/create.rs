//! Creates a collection snapshot of what precedes the checkpoints, without a flush. `begin` shares its checks.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::{Created, IN_PROGRESS, NAMES, SnapshotView, capture};
use crate::error::Rejection;
use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::state::catalog::collection;
use crate::state::catalog::name;
use crate::state::cluster::id;
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_PROPERTY_BYTES, MAX_SCANNED_BROADCASTS, test_scaled};
use crate::state::engine::tables::{BROADCASTS, SUBJECT_BROADCASTS, TRUNCATIONS};
use crate::state::{Apply, ApplyError, CommandContext, Flags, Rules, upgrade};

/// Maximum number of snapshots per collection. Dropping a collection processes all of them in one Raft entry.
pub(super) const MAX_SNAPSHOTS: usize = 1024;

/// Rejects an existing name. It is proposed by itself only while the cluster refuses [`super::BeginSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateSnapshot {
    pub collection_id: i64,
    pub name: String,
    pub description: String,
    /// How long the snapshot's segments are protected from compaction.
    pub protection_ms: u64,
}

impl Apply for CreateSnapshot {
    const NAME: &'static str = "create_collection_snapshot";
    type Reply = Created;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Created, ApplyError> {
        let collection = self.check(ctx)?;
        if IN_PROGRESS.get(ctx.txn, &collection.id)?.is_some() {
            return Err(busy(collection.id, "another snapshot of it is being taken"));
        }
        check_not_changing(ctx.txn, &collection, ctx.rules)?;
        let mut row = self.new_row(ctx, &collection)?;
        let id = row.id;
        capture::describe(ctx.txn, &mut row, collection)?;
        capture::begin_copy(ctx, row)?;
        Ok(Created { id })
    }
}

impl fmt::Display for CreateSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create snapshot {} collection={}", name::escape(&self.name), self.collection_id)
    }
}

impl CreateSnapshot {
    /// Returns the collection.
    pub(super) fn check(&self, ctx: &mut CommandContext<'_, '_>) -> Result<store::Collection, ApplyError> {
        use_feature(ctx, Feature::Snapshots)?;
        self.validate(ctx.txn)?;
        if !ctx.rules.supports_storage_v3() {
            upgrade::collection_snapshot::check_no_storage_v3(ctx.txn, self.collection_id)?;
        }
        collection::find_by_id(ctx.txn, self.collection_id)
    }

    pub(super) fn new_row(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        collection: &store::Collection,
    ) -> Result<store::CollectionSnapshot, ApplyError> {
        Ok(store::CollectionSnapshot {
            id: id::alloc(ctx, 1)?,
            collection_id: collection.id,
            name: self.name.clone(),
            description: self.description.clone(),
            created_ms: ctx.now_ms,
            protected_until_ms: if self.protection_ms == 0 { 0 } else { ctx.now_ms.saturating_add(self.protection_ms) },
            positions: capture::checkpoints(ctx.txn, collection)?,
            ..store::CollectionSnapshot::default()
        })
    }

    fn validate(&self, read: &dyn Read) -> Result<(), ApplyError> {
        let CreateSnapshot { collection_id, name, description, .. } = self;
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(Rejection::invalid(format!("a snapshot name has 1 to {MAX_NAME_BYTES} bytes")).into());
        }
        if description.len() > MAX_PROPERTY_BYTES {
            let detail = format!("description of {} bytes, at most {MAX_PROPERTY_BYTES}", description.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        if NAMES.get(read, &(*collection_id, name.clone()))?.is_some() {
            let detail = format!("snapshot name {name} already exists in collection {collection_id}");
            return Err(Rejection::invalid(detail).into());
        }
        if NAMES.page(read, collection_id, None, test_scaled(MAX_SNAPSHOTS))?.len() == test_scaled(MAX_SNAPSHOTS) {
            return Err(Rejection::invalid(format!("a collection may have {MAX_SNAPSHOTS} snapshots at most")).into());
        }
        Ok(())
    }
}

/// Rejects a collection whose segments are in the middle of an operation that spans several Raft entries.
pub(super) fn check_not_changing(
    read: &dyn Read,
    collection: &store::Collection,
    rules: Rules,
) -> Result<(), ApplyError> {
    if SnapshotView::new(read).is_restoring(collection.id)? {
        return Err(busy(collection.id, "it is being restored"));
    }
    if is_truncating(read, collection, rules)? {
        return Err(busy(collection.id, "it is being truncated"));
    }
    Ok(())
}

fn busy(collection_id: i64, reason: &str) -> ApplyError {
    Rejection::Unavailable { detail: format!("no snapshot of collection {collection_id} now: {reason}") }.into()
}

pub(super) fn is_truncating(read: &dyn Read, collection: &store::Collection, rules: Rules) -> io::Result<bool> {
    for vchannel in &collection.vchannels {
        if TRUNCATIONS.get(read, vchannel)?.is_some() {
            return Ok(true);
        }
    }
    let is_truncate = |task: store::BroadcastTask| task.message_type == i32::from(MessageType::TruncateCollection);
    let page = SUBJECT_BROADCASTS.page(read, &collection.id, None, test_scaled(MAX_SCANNED_BROADCASTS))?;
    if page.len() == test_scaled(MAX_SCANNED_BROADCASTS) && rules.snapshots_assume_unscanned_truncations() {
        return Ok(true);
    }
    for ((_, id), _) in page {
        if BROADCASTS.get(read, &id)?.is_some_and(is_truncate) {
            return Ok(true);
        }
    }
    Ok(false)
}
