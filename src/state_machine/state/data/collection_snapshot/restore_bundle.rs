//! Starts a restore of a bundle. Its snapshot is hidden, and lives only for this restore.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::validate::{decode, define, require};
use super::{BundleAddress, RestoreSnapshot};
use crate::pb::store::{self, CollectionSnapshotState};
use crate::state::catalog::collection::field_ids::has_dropped_field;
use crate::state::catalog::name;
use crate::state::catalog::{index_kind, schema};
use crate::state::cluster::id;
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::reply::CollectionCreated;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Creates a collection from a bundle's definition. The job then waits for the bundle's segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreBundle {
    /// The bundle's metadata file.
    pub address: BundleAddress,
    pub files_dir: String,
    /// An encoded `SnapshotDefinition`.
    #[serde(with = "serde_bytes")]
    pub definition: Vec<u8>,
    /// Its collection id and name are those in the bundle.
    pub restore: RestoreSnapshot,
}

impl Apply for RestoreBundle {
    const NAME: &'static str = "restore_bundle";
    type Reply = CollectionCreated;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionCreated, ApplyError> {
        use_feature(ctx, Feature::Snapshots)?;
        require(self.restore.name.len() <= MAX_NAME_BYTES, "its name is too long")?;
        let definition: store::SnapshotDefinition = decode(&self.definition)?;
        let BundleAddress { uri, spec } = self.address.clone();
        let mut row = store::CollectionSnapshot {
            id: id::alloc(ctx, 1)?,
            name: self.restore.name.clone(),
            state: CollectionSnapshotState::Reading.into(),
            created_ms: ctx.now_ms,
            bundle: Some(store::BundleSource { uri, spec, files_dir: self.files_dir.clone() }),
            ..store::CollectionSnapshot::default()
        };
        let schema = define(ctx, &mut row, &definition)?;
        let is_gapped = definition.collection.as_ref().is_some_and(|old| has_dropped_field(&schema, &old.properties));
        if is_gapped && ctx.rules.derives_used_features() {
            use_feature(ctx, Feature::DropField)?;
        }
        for index in &definition.indexes {
            if let Some(field) = schema::find_field(&schema, index.field_id) {
                index_kind::check_and_record_use(ctx, field, index)?;
            }
        }
        self.restore.begin(ctx, row, definition)
    }
}

impl fmt::Display for RestoreBundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::escape(&self.restore.database);
        let new_name = name::escape(&self.restore.new_name);
        write!(f, "restore bundle {:?} as {database}.{new_name}", self.address)
    }
}
