//! The features of Milvus 3.0. Each opens when all nodes that it needs run that version. Most leave data that older
//! nodes would misread, so their first use is recorded: from then on the leader gives such nodes no work.

use std::io;

use roost_raft::kv::Read;

use super::{all, parse_version, role_name};
use crate::error::Rejection;
use crate::pb::store::{self, WorkerRole};
use crate::state::context::{CommandContext, Refusal};
use crate::state::journal;
use crate::state::tables::{FIRST_USES, WORKERS};

/// The first apply version that knows these features.
const SINCE: u32 = 10;
/// The first version of Milvus that has them.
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
    /// Adding and removing them.
    FileResources,
    /// A collection whose analyzers read them.
    FileResourcesInSchema,
    Snapshots,
    TwoPhaseImport,
    /// Roost never chooses it, but a node's own settings can.
    StorageV3,
    /// Where Woodpecker keeps its keys in a cluster that began with 3.0. Nodes of 2.6 would begin empty logs.
    LogBelowRootPath,
}

impl Feature {
    /// The features that users can ask for.
    pub const OFFERED: [Feature; 12] = [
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
    ];

    /// Returns the name for people. It is also the key of the first use, and so must not change.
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
            Feature::LogBelowRootPath => "Woodpecker below the root path",
        }
    }

    /// Whether nodes of 2.6 cannot serve the cluster after its use.
    pub fn ends_way_back(self) -> bool {
        !matches!(self, Feature::FileResources | Feature::Snapshots)
    }

    /// Whether nodes of this role must run 3.0. A use that ends the way back would drain any that do not.
    fn needs(self, role: WorkerRole) -> bool {
        match self {
            Feature::Snapshots => role == WorkerRole::DataNode,
            Feature::FileResources => role != WorkerRole::Proxy,
            _ => true,
        }
    }
}

/// Whether a node's version is 3.0 or later. An unreadable one is not.
pub fn is_3(version: &str) -> bool {
    parse_version(version).is_some_and(|version| version >= MILVUS_3)
}

/// Whether the cluster as a whole is one of Milvus 3.0: all its nodes run that version, or the way back has ended.
pub fn runs_3(read: &dyn Read) -> io::Result<bool> {
    if has_way_back_ended(read)? {
        return Ok(true);
    }
    // A cluster of 2.6 pays for one row.
    if !WORKERS.page(read, &(), None, 1)?.iter().any(|(_, first)| is_3(&first.version)) {
        return Ok(false);
    }
    Ok(all(read)?.iter().all(|worker| is_3(&worker.version)))
}

/// Whether any node runs 3.0, or the way back has ended. Other clusters answer as if its features did not exist.
pub fn knows_3(read: &dyn Read) -> io::Result<bool> {
    Ok(has_way_back_ended(read)? || all(read)?.iter().any(|worker| is_3(&worker.version)))
}

/// Whether the cluster has used a feature after which nodes of 2.6 cannot serve it.
pub fn has_way_back_ended(read: &dyn Read) -> io::Result<bool> {
    Ok(!FIRST_USES.page(read, &(), None, 1)?.is_empty())
}

/// Returns the first use of each feature that ends the way back, by the feature's name.
pub fn first_uses(read: &dyn Read) -> io::Result<Vec<(String, store::FirstUse)>> {
    FIRST_USES.page(read, &(), None, usize::MAX)
}

/// Returns what a feature waits for, or `None` if it is open.
pub fn obstacle(read: &dyn Read, feature: Feature) -> io::Result<Option<String>> {
    if roost_raft::system::apply_version(read)? < SINCE {
        return Ok(Some("not all nodes of Roost are upgraded".to_owned()));
    }
    obstacle_in_milvus(read, feature)
}

fn obstacle_in_milvus(read: &dyn Read, feature: Feature) -> io::Result<Option<String>> {
    let workers = all(read)?;
    let is_too_old = |worker: &&store::Worker| feature.needs(worker.role()) && !is_3(&worker.version);
    let has_ended = has_way_back_ended(read)?;
    // A node that came back too late gets no work, and so holds nothing up. A proxy serves all the same.
    let counts = |worker: &&store::Worker| !(has_ended && worker.refused) || worker.role() == WorkerRole::Proxy;
    if let Some(old) = workers.iter().filter(counts).find(is_too_old) {
        let version = if old.version.is_empty() { "an unknown version" } else { &old.version };
        return Ok(Some(format!("{} {} runs {}", role_name(old.role()), old.id, version.escape_debug())));
    }
    // While all nodes of 2.6 are down, a new proxy alone must not end the way back.
    let is_witness = |worker: &store::Worker| worker.role() != WorkerRole::Proxy && is_3(&worker.version);
    let is_proven = has_ended || workers.iter().any(is_witness);
    Ok((!is_proven).then(|| "no streaming, query or data node of that version runs".to_owned()))
}

fn closed(feature: Feature, obstacle: &str) -> Rejection {
    Rejection::Unimplemented { detail: format!("{} needs Milvus 3.0, but {obstacle}", feature.name()) }
}

/// Fails with code 10 unless the feature is open. For handlers: the command checks again with `begin_use`.
pub fn check_open(read: &dyn Read, feature: Feature) -> Result<(), Rejection> {
    let unreadable = |error| Rejection::Internal { detail: format!("cannot read the tables: {error}") };
    obstacle(read, feature).map_err(unreadable)?.map_or(Ok(()), |obstacle| Err(closed(feature, &obstacle)))
}

/// Rejects the command unless the feature is open, and records its first use. Earlier apply versions knew no features.
pub(in crate::state) fn begin_use(ctx: &mut CommandContext<'_, '_>, feature: Feature) -> Result<(), Refusal> {
    if ctx.apply_version < SINCE {
        return Ok(());
    }
    if let Some(obstacle) = obstacle_in_milvus(ctx.txn, feature)? {
        return Err(closed(feature, &obstacle).into());
    }
    Ok(record_use(ctx, feature)?)
}

/// Records a use that has happened, whatever the nodes' versions are: by a node's own settings, or before an import.
pub(in crate::state) fn record_use(ctx: &mut CommandContext<'_, '_>, feature: Feature) -> io::Result<()> {
    let name = feature.name().to_owned();
    if ctx.apply_version < SINCE || !feature.ends_way_back() || FIRST_USES.get(ctx.txn, &name)?.is_some() {
        return Ok(());
    }
    FIRST_USES.put(ctx.txn, &name, &store::FirstUse { time_ms: ctx.now_ms, user: ctx.principal.to_owned() });
    let detail = "nodes of Milvus 2.6 can no longer serve this cluster".to_owned();
    journal::event(journal::FEATURE, "first used", name).detail(detail).write(ctx)
}
