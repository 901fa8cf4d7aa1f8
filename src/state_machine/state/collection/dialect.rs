//! Which version's rules apply to the declarations of collections, and which features of Milvus 3.0 they use.

use std::io;

use roost_raft::kv::Read;

use crate::error::Rejection;
use crate::limits::Dialect;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, FunctionType};
use crate::state::context::{CommandContext, Refusal};
use crate::state::param_key::{TTL_FIELD, WARMUP, WARMUPS};
use crate::state::worker::{self, Feature};

/// The first apply version that knows the rules of Milvus 3.0.
pub(in crate::state) const SINCE: u32 = 10;
/// The policy that loads data in the background.
const ASYNC: &str = "async";

/// Returns the rules that apply now.
pub fn dialect(read: &dyn Read) -> io::Result<Dialect> {
    since(read, roost_raft::system::apply_version(read)?)
}

/// Returns the rules for the command that is being applied.
pub(in crate::state) fn at(ctx: &CommandContext<'_, '_>) -> io::Result<Dialect> {
    since(ctx.txn, ctx.apply_version)
}

fn since(read: &dyn Read, apply_version: u32) -> io::Result<Dialect> {
    let is_3 = apply_version >= SINCE && worker::runs_3(read)?;
    Ok(if is_3 { Dialect::Milvus3 } else { Dialect::Milvus2 })
}

/// Whether any node runs Milvus 3.0. Until then, its features are refused as Milvus 2.6 refuses them.
pub fn has_met_3(read: &dyn Read) -> io::Result<bool> {
    Ok(worker::has_way_back_ended(read)? || worker::all(read)?.iter().any(|node| worker::is_3(&node.version)))
}

/// Returns the features that the fields and functions use.
pub fn features_of_schema(schema: &CollectionSchema) -> Vec<Feature> {
    let parents = &schema.struct_array_fields;
    let fields = schema.fields.iter().chain(parents.iter().flat_map(|parent| &parent.fields));
    let of_parents = parents.iter().flat_map(|parent| &parent.type_params);
    let mut params = fields.flat_map(|field| &field.type_params).chain(of_parents);
    used([
        (Feature::NullableStruct, parents.iter().any(|parent| parent.nullable)),
        (Feature::MinHash, schema.functions.iter().any(|function| function.r#type() == FunctionType::MinHash)),
        (Feature::NewSchemaRule, params.any(|pair| pair.key == WARMUP && pair.value == ASYNC)),
    ])
}

/// Returns the features that the properties of a collection use.
pub fn features_of_properties(properties: &[KeyValuePair]) -> Vec<Feature> {
    let is_async = |pair: &KeyValuePair| WARMUPS.contains(&pair.key.as_str()) && pair.value == ASYNC;
    used([
        (Feature::EntityTtl, properties.iter().any(|pair| pair.key == TTL_FIELD && !pair.value.is_empty())),
        (Feature::NewSchemaRule, properties.iter().any(is_async)),
    ])
}

fn used<const N: usize>(candidates: [(Feature, bool); N]) -> Vec<Feature> {
    candidates.into_iter().filter(|(_, is_used)| *is_used).map(|(feature, _)| feature).collect()
}

/// Rejects the command unless all features are open, and records their first use.
pub(super) fn begin_uses(ctx: &mut CommandContext<'_, '_>, features: &[Feature]) -> Result<(), Refusal> {
    features.iter().try_for_each(|feature| worker::begin_use(ctx, *feature))
}

/// Checks the policy for loading data into memory. The error shows it as `shown`.
pub fn check_warmup_policy(policy: &str, shown: &str, dialect: Dialect) -> Result<(), Rejection> {
    let allowed = match (policy, dialect) {
        ("sync" | "disable", _) | (ASYNC, Dialect::Milvus3) => return Ok(()),
        (_, Dialect::Milvus2) => "'disable' or 'sync'",
        (_, Dialect::Milvus3) => "'disable', 'sync' or 'async'",
    };
    Err(Rejection::invalid(format!("invalid warmup policy: {shown}, must be {allowed}")))
}
