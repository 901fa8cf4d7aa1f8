//! Detects indexes that only Milvus 3.0 nodes can build and load. Creating one makes a rollback to 2.6 impossible.

use super::param_key::{INDEX_TYPE, WARMUP};
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::pb::store;
use crate::state::cluster::worker::{self, Feature};
use crate::state::{ApplyError, CommandContext};

const NEW_TYPES: [&str; 6] =
    ["FAISS", "IVF_RABITQ_FASTSCAN", "SVS_FLAT", "SVS_VAMANA", "SVS_VAMANA_LVQ", "SVS_VAMANA_LEANVEC"];
const NEW_SPARSE_ALGORITHMS: [&str; 3] = ["BLOCK_MAX_MAXSCORE", "BLOCK_MAX_WAND", "SINDI"];
/// The index types that a JSON path supports since scalar index version 4.
pub const NEW_JSON_INDEX_TYPES: [&str; 3] = ["STL_SORT", "BITMAP", "HYBRID"];

/// The first vector index version that Milvus 3.0 writes in its own format. Milvus 2.6 nodes report this version too,
/// but write and expect the older sparse vector format.
pub const NEW_VECTOR_VERSION: i32 = 10;
/// The first scalar index version that Milvus 2.6 does not support.
pub const NEW_SCALAR_VERSION: i32 = 4;

/// Whether Milvus 2.6 cannot read a build of 3.0 with these versions.
pub fn has_new_version(vector: i32, scalar: i32) -> bool {
    vector >= NEW_VECTOR_VERSION || scalar >= NEW_SCALAR_VERSION
}

/// Rejects a 3.0-only index unless all nodes can serve it, and records the first use of the feature.
pub(crate) fn check_and_record_use(
    ctx: &mut CommandContext<'_, '_>,
    field: &FieldSchema,
    index: &store::Index,
) -> Result<(), ApplyError> {
    let has_v3_node = || worker::all(ctx.txn).map(|all| all.iter().any(|node| worker::is_milvus3(&node.version)));
    if is_new_kind(field, index) || (has_new_parameter(index) && has_v3_node()?) {
        worker::use_feature(ctx, Feature::NewIndexKind)?;
    }
    Ok(())
}

/// Whether an index that Milvus 3.0 has built needs nodes of that version.
pub fn needs_milvus_3(schema: &CollectionSchema, index: &store::Index) -> bool {
    super::schema::find_field(schema, index.field_id).is_some_and(|field| is_new_kind(field, index))
        || has_new_parameter(index)
}

/// Whether the index uses async warmup, which Milvus 2.6 lacks. AlterIndex can also set it.
pub(crate) fn has_async_warmup(index: &store::Index) -> bool {
    index.param(WARMUP) == Some("async")
}

fn is_new_kind(field: &FieldSchema, index: &store::Index) -> bool {
    let index_type = index.param(INDEX_TYPE).unwrap_or_default();
    match field.data_type() {
        _ if has_async_warmup(index) => true,
        DataType::Json => NEW_JSON_INDEX_TYPES.contains(&index_type),
        DataType::Array => index_type == "STL_SORT",
        DataType::SparseFloatVector => {
            index.param("inverted_index_algo").is_some_and(|algorithm| NEW_SPARSE_ALGORITHMS.contains(&algorithm))
        }
        _ => NEW_TYPES.contains(&index_type),
    }
}

/// Whether the index has a parameter that changes the files Milvus 3.0 writes. Milvus 2.6 ignores these parameters.
fn has_new_parameter(index: &store::Index) -> bool {
    let differs = |key: &str, default: &str| index.param(key).is_some_and(|value| value != default);
    let is_rabitq = index.param(INDEX_TYPE) == Some("IVF_RABITQ");
    (is_rabitq && differs("rbq_bits", "1")) || differs("emb_list_strategy", "tokenann")
}
