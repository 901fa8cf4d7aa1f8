//! The indexes that only nodes of Milvus 3.0 can build and load. Creating one ends the way back to 2.6.

use super::context::{CommandContext, Refusal};
use super::param_key::{INDEX_TYPE, WARMUP};
use super::worker::{self, Feature};
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::pb::store;

const NEW_TYPES: [&str; 6] =
    ["FAISS", "IVF_RABITQ_FASTSCAN", "SVS_FLAT", "SVS_VAMANA", "SVS_VAMANA_LVQ", "SVS_VAMANA_LEANVEC"];
const NEW_SPARSE_ALGORITHMS: [&str; 3] = ["BLOCK_MAX_MAXSCORE", "BLOCK_MAX_WAND", "SINDI"];
/// The types that a path of a JSON field can have since scalar index version 4.
pub const NEW_JSON_INDEX_TYPES: [&str; 3] = ["STL_SORT", "BITMAP", "HYBRID"];

/// Rejects an index of a new kind unless all nodes can serve it, and records the first one.
pub(super) fn begin_use(
    ctx: &mut CommandContext<'_, '_>,
    field: &FieldSchema,
    index: &store::Index,
) -> Result<(), Refusal> {
    let has_newer_node = || worker::all(ctx.txn).map(|all| all.iter().any(|one| worker::is_3(&one.version)));
    if is_new(field, index) || (has_new_parameter(index) && has_newer_node()?) {
        worker::begin_use(ctx, Feature::NewIndexKind)?;
    }
    Ok(())
}

/// Whether an index that Milvus 3.0 has built needs nodes of that version.
pub fn needs_3(schema: &CollectionSchema, index: &store::Index) -> bool {
    super::schema::field(schema, index.field_id).is_some_and(|field| is_new(field, index)) || has_new_parameter(index)
}

/// Whether the index has the warmup policy that 2.6 lacks. AlterIndex can set it.
pub(super) fn warms_up_later(index: &store::Index) -> bool {
    index.param(WARMUP) == Some("async")
}

fn is_new(field: &FieldSchema, index: &store::Index) -> bool {
    let index_type = index.param(INDEX_TYPE).unwrap_or_default();
    match field.data_type() {
        _ if warms_up_later(index) => true,
        DataType::Json => NEW_JSON_INDEX_TYPES.contains(&index_type),
        DataType::Array => index_type == "STL_SORT",
        DataType::SparseFloatVector => {
            index.param("inverted_index_algo").is_some_and(|algorithm| NEW_SPARSE_ALGORITHMS.contains(&algorithm))
        }
        _ => NEW_TYPES.contains(&index_type),
    }
}

/// Whether a parameter changes the files that 3.0 writes. Nodes of 2.6 ignore it.
fn has_new_parameter(index: &store::Index) -> bool {
    let differs = |key: &str, default: &str| index.param(key).is_some_and(|value| value != default);
    let is_rabitq = index.param(INDEX_TYPE) == Some("IVF_RABITQ");
    (is_rabitq && differs("rbq_bits", "1")) || differs("emb_list_strategy", "tokenann")
}
