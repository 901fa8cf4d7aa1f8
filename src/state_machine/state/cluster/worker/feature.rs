//! Feature gates for Milvus 3.0. A feature becomes available once all nodes that it needs run 3.0. Most features write
//! data that older nodes would misread, so the first use is recorded, and older nodes get no work from then on.

use std::io;

use roost_machine::kv::Read;

use super::{all, parse_version, role_name};
use crate::error::Rejection;
use crate::pb::store::{self, WorkerRole};
use crate::state::catalog::name;
use crate::state::cluster::journal;
use crate::state::engine::tables::{FIRST_USES, WORKERS};
use crate::state::{ApplyError, CommandContext};

/// The first Milvus version with these features.
pub const MILVUS_3: [u32; 3] = [3, 0, 0];

/// A feature that nodes of Milvus 2.6 lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    DropField,
    AddStructField,
    NullableStruct,
    EntityTtl,
    MinHash,
    NewSchemaRule,
    NewIndexVersion,
    NewIndexKind,
    /// Adding and removing file resources.
    FileResources,
    /// A collection whose analyzers read file resources.
    FileResourcesInSchema,
    Snapshots,
    TwoPhaseImport,
    StorageV3,
    AddFunction,
    /// Woodpecker's keys are under the root path, as in clusters created by 3.0. 2.6 nodes would start empty WALs.
    WalUnderRootPath,
}

impl Feature {
    /// The features that users can request.
    pub const USER_FACING: [Feature; 14] = [
        Feature::DropField,
        Feature::AddStructField,
        Feature::NullableStruct,
        Feature::EntityTtl,
        Feature::MinHash,
        Feature::NewSchemaRule,
        Feature::NewIndexVersion,
        Feature::NewIndexKind,
        Feature::FileResources,
        Feature::FileResourcesInSchema,
        Feature::Snapshots,
        Feature::TwoPhaseImport,
        Feature::StorageV3,
        Feature::AddFunction,
    ];

    /// Returns the display name. It is also the key of the first-use record, so it must not change.
    pub fn name(self) -> &'static str {
        match self {
            Feature::DropField => "dropping a field",
            Feature::AddStructField => "adding a struct field",
            Feature::NullableStruct => "a nullable struct field",
            Feature::EntityTtl => "TTL by entity",
            Feature::MinHash => "the MinHash function",
            Feature::NewSchemaRule => "a new kind of schema",
            Feature::NewIndexVersion => "a newer index version",
            Feature::NewIndexKind => "a new kind of index",
            Feature::FileResources => "a file resource",
            Feature::FileResourcesInSchema => "an analyzer with a file resource",
            Feature::Snapshots => "a snapshot",
            Feature::TwoPhaseImport => "an import in two phases",
            Feature::StorageV3 => "Storage V3",
            Feature::AddFunction => "adding a function",
            Feature::WalUnderRootPath => "Woodpecker below the root path",
        }
    }

    /// Whether Milvus 2.6 nodes can no longer serve the cluster once the feature has been used.
    pub fn blocks_rollback(self) -> bool {
        !matches!(self, Feature::FileResources | Feature::Snapshots)
    }

    /// Whether nodes of this role must run 3.0. A feature that blocks rollback would drain every older node.
    fn needs_role(self, role: WorkerRole) -> bool {
        match self {
            Feature::Snapshots => role == WorkerRole::DataNode,
            Feature::FileResources => role != WorkerRole::Proxy,
            _ => true,
        }
    }
}

/// Whether a node's version is 3.0 or later. False if the version cannot be parsed.
pub fn is_milvus3(version: &str) -> bool {
    parse_version(version).is_some_and(|version| version >= MILVUS_3)
}

/// Whether the whole cluster is on Milvus 3.0: all nodes run that version, or rollback is already blocked.
pub fn runs_milvus3(read: &dyn Read) -> io::Result<bool> {
    if is_rollback_blocked(read)? {
        return Ok(true);
    }
    // Fast path: a 2.6 cluster reads only one row.
    if !WORKERS.page(read, &(), None, 1)?.iter().any(|(_, first)| is_milvus3(&first.version)) {
        return Ok(false);
    }
    Ok(all(read)?.iter().all(|worker| is_milvus3(&worker.version)))
}

/// Whether any node runs 3.0, or rollback is blocked. If not, the cluster acts as if 3.0 features did not exist.
pub fn has_milvus3(read: &dyn Read) -> io::Result<bool> {
    Ok(is_rollback_blocked(read)? || all(read)?.iter().any(|worker| is_milvus3(&worker.version)))
}

/// Whether the cluster has used a feature that rules out a rollback to Milvus 2.6.
pub fn is_rollback_blocked(read: &dyn Read) -> io::Result<bool> {
    Ok(!FIRST_USES.page(read, &(), None, 1)?.is_empty())
}

/// Returns the first use of each feature that blocks rollback, by feature name.
pub fn first_uses(read: &dyn Read) -> io::Result<Vec<(String, store::FirstUse)>> {
    FIRST_USES.page(read, &(), None, usize::MAX)
}

/// Whether the first use of a feature that blocks rollback is recorded.
pub fn was_used(read: &dyn Read, feature: Feature) -> io::Result<bool> {
    Ok(FIRST_USES.get(read, &feature.name().to_owned())?.is_some())
}

/// Returns why a feature is unavailable, or `None` if it is available.
pub fn blocker(read: &dyn Read, feature: Feature) -> io::Result<Option<String>> {
    let workers = all(read)?;
    let is_too_old = |worker: &&store::Worker| feature.needs_role(worker.role()) && !is_milvus3(&worker.version);
    let no_rollback = is_rollback_blocked(read)?;
    // Once rollback is blocked, an old node is `refused` and gets no work, so ignore it. An old proxy still serves.
    let is_relevant = |worker: &&store::Worker| !(no_rollback && worker.refused) || worker.role() == WorkerRole::Proxy;
    if let Some(old) = workers.iter().filter(is_relevant).find(is_too_old) {
        let version = if old.version.is_empty() { "an unknown version" } else { &old.version };
        return Ok(Some(format!("{} {} runs {}", role_name(old.role()), old.id, name::escape(version))));
    }
    // While all 2.6 nodes are down, a 3.0 proxy alone must not be enough to block rollback.
    let is_new_node = |worker: &store::Worker| worker.role() != WorkerRole::Proxy && is_milvus3(&worker.version);
    let is_upgraded = no_rollback || workers.iter().any(is_new_node);
    Ok((!is_upgraded).then(|| "no streaming, query or data node of that version runs".to_owned()))
}

fn unavailable(feature: Feature, blocker: &str) -> Rejection {
    Rejection::Unimplemented { detail: format!("{} needs Milvus 3.0, but {blocker}", feature.name()) }
}

/// Fails with `Unimplemented` if the feature is unavailable. For RPC handlers; apply checks again with `use_feature`.
pub fn check_available(read: &dyn Read, feature: Feature) -> Result<(), Rejection> {
    let read_error = |error| Rejection::Internal { detail: format!("cannot read the tables: {error}") };
    blocker(read, feature).map_err(read_error)?.map_or(Ok(()), |blocker| Err(unavailable(feature, &blocker)))
}

/// Rejects the command if the feature is unavailable, else records its first use.
pub(crate) fn use_feature(ctx: &mut CommandContext<'_, '_>, feature: Feature) -> Result<(), ApplyError> {
    if !ctx.rules.gates_milvus3_features() {
        return Ok(());
    }
    if let Some(reason) = blocker(ctx.txn, feature)? {
        return Err(unavailable(feature, &reason).into());
    }
    Ok(record_use(ctx, feature)?)
}

/// Records a first use without checking node versions, for a use caused by a node's settings or predating a migration.
pub(crate) fn record_use(ctx: &mut CommandContext<'_, '_>, feature: Feature) -> io::Result<()> {
    let name = feature.name().to_owned();
    if !ctx.rules.gates_milvus3_features() || !feature.blocks_rollback() || FIRST_USES.get(ctx.txn, &name)?.is_some() {
        return Ok(());
    }
    FIRST_USES.put(ctx.txn, &name, &store::FirstUse { time_ms: ctx.now_ms, user: ctx.principal.to_owned() });
    let detail = "nodes of Milvus 2.6 can no longer serve this cluster".to_owned();
    journal::event(journal::FEATURE, "first used", name).detail(detail).write(ctx)
}
