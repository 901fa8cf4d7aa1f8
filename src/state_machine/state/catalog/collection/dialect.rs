//! Decides whether the schema rules of Milvus 2.6 or 3.0 apply, and detects the 3.0 features that a collection uses.

use std::io;

use roost_machine::kv::Read;

use super::backfilled_fields;
use crate::error::Rejection;
use crate::limits::MilvusDialect;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, FunctionType};
use crate::pb::store;
use crate::state::catalog::index_kind::has_new_version;
use crate::state::catalog::param_key::{TTL_FIELD, WARMUP, WARMUPS};
use crate::state::catalog::schema::has_text_field;
use crate::state::cluster::worker::{self, Feature};
use crate::state::{ApplyError, CommandContext};

/// The warmup policy that loads data in the background.
const WARMUP_ASYNC: &str = "async";

/// Returns the cluster's current dialect.
pub fn dialect(read: &dyn Read) -> io::Result<MilvusDialect> {
    Ok(if worker::runs_milvus3(read)? { MilvusDialect::Milvus3 } else { MilvusDialect::Milvus2 })
}

/// Returns the dialect for the command that is being applied.
pub(crate) fn for_command(ctx: &CommandContext<'_, '_>) -> io::Result<MilvusDialect> {
    if ctx.rules.has_milvus3_dialect() { dialect(ctx.txn) } else { Ok(MilvusDialect::Milvus2) }
}

/// Whether a node runs Milvus 3.0, or a downgrade to 2.6 is ruled out. Until then, 3.0 features get 2.6's errors.
pub fn has_seen_milvus3(read: &dyn Read) -> io::Result<bool> {
    Ok(worker::is_rollback_blocked(read)? || worker::all(read)?.iter().any(|node| worker::is_milvus3(&node.version)))
}

/// Returns the features that the fields and functions use.
pub fn schema_features(schema: &CollectionSchema) -> Vec<Feature> {
    let parents = &schema.struct_array_fields;
    let fields = schema.fields.iter().chain(parents.iter().flat_map(|parent| &parent.fields));
    let parent_params = parents.iter().flat_map(|parent| &parent.type_params);
    let mut params = fields.flat_map(|field| &field.type_params).chain(parent_params);
    filter_used([
        (Feature::NullableStruct, parents.iter().any(|parent| parent.nullable)),
        (Feature::MinHash, schema.functions.iter().any(|function| function.r#type() == FunctionType::MinHash)),
        (Feature::NewSchemaRule, params.any(|pair| pair.key == WARMUP && pair.value == WARMUP_ASYNC)),
    ])
}

/// Returns the features that the properties of a collection use.
pub fn property_features(properties: &[KeyValuePair]) -> Vec<Feature> {
    let is_async = |pair: &KeyValuePair| WARMUPS.contains(&pair.key.as_str()) && pair.value == WARMUP_ASYNC;
    filter_used([
        (Feature::EntityTtl, properties.iter().any(|pair| pair.key == TTL_FIELD && !pair.value.is_empty())),
        (Feature::NewSchemaRule, properties.iter().any(is_async)),
    ])
}

/// Whether the segment still awaits the backfill of a function that was added after it.
pub(crate) fn predates_function(schema: &CollectionSchema, files: &store::SegmentFiles) -> bool {
    backfilled_fields(schema).into_iter().any(|id| files.lacks_field(id))
}

/// Returns the features that a segment from another cluster uses, apart from its storage format.
pub(crate) fn segment_features(schema: &CollectionSchema, member: &store::SnapshotSegment) -> Vec<Feature> {
    let is_new = |build: &store::SegmentIndex| has_new_version(build.engine_version, build.scalar_engine_version);
    filter_used([
        (Feature::AddFunction, member.files.as_ref().is_some_and(|files| predates_function(schema, files))),
        (Feature::TwoPhaseImport, member.segment.as_ref().is_some_and(|segment| segment.commit_ts != 0)),
        (Feature::NewIndexVersion, member.indexes.iter().any(is_new)),
    ])
}

fn filter_used<const N: usize>(candidates: [(Feature, bool); N]) -> Vec<Feature> {
    candidates.into_iter().filter(|(_, is_used)| *is_used).map(|(feature, _)| feature).collect()
}

/// Rejects the command unless all features are available, and records their first use.
pub(crate) fn use_features(ctx: &mut CommandContext<'_, '_>, features: &[Feature]) -> Result<(), ApplyError> {
    features.iter().try_for_each(|feature| worker::use_feature(ctx, *feature))
}

/// Rules out a rollback if the schema has a TEXT field. Even without rows, it would crash a streaming node of 2.6.
pub(super) fn record_text_use(ctx: &mut CommandContext<'_, '_>, schema: &CollectionSchema) -> io::Result<()> {
    if ctx.rules.supports_storage_v3() && has_text_field(schema) && for_command(ctx)?.is_v3() {
        worker::record_use(ctx, Feature::StorageV3)?;
    }
    Ok(())
}

/// Validates a warmup policy. The error message prints `label` for the policy.
pub fn check_warmup_policy(policy: &str, label: &str, dialect: MilvusDialect) -> Result<(), Rejection> {
    let allowed = match (policy, dialect) {
        ("sync" | "disable", _) | (WARMUP_ASYNC, MilvusDialect::Milvus3) => return Ok(()),
        (_, MilvusDialect::Milvus2) => "'disable' or 'sync'",
        (_, MilvusDialect::Milvus3) => "'disable', 'sync' or 'async'",
    };
    Err(Rejection::invalid(format!("invalid warmup policy: {label}, must be {allowed}")))
}
