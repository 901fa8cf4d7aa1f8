//! Estimates and limits the decoded in-memory size of schemas, index definitions and resource groups.
//!
//! Many calls decode or copy a whole schema, all indexes of a collection, or all resource groups. An empty item takes
//! two bytes encoded but about a hundred decoded, so a limit on the encoded size would not bound their memory use.

use prost::Message;

use crate::error::Rejection;
use crate::pb::milvus::DescribeCollectionResponse;
use crate::pb::schema::{CollectionSchema, FieldSchema, FunctionSchema, StructArrayFieldSchema};
use crate::pb::store;
use crate::state::Rules;

#[derive(Clone, Copy)]
pub struct MemoryLimit {
    name: &'static str,
    max_bytes: usize,
}

/// Enough for 1,024 fields. This is the lowest limit, because every waiting request may hold a schema.
pub const SCHEMA: MemoryLimit = MemoryLimit { name: "the schema", max_bytes: 3 << 19 };
pub(crate) const INDEXES: MemoryLimit = MemoryLimit { name: "the indexes of the collection", max_bytes: 4 << 20 };
pub(crate) const GROUPS: MemoryLimit = MemoryLimit { name: "the resource groups", max_bytes: 4 << 20 };

/// The size of one key-value parameter, including its string allocations.
const PAIR_BYTES: usize = 112;
/// The size of a field or function. Not `size_of`, because all builds must apply an entry identically.
const FIELD_BYTES: usize = 320;

pub fn schema_size(schema: &CollectionSchema) -> usize {
    let function_size = |function: &FunctionSchema| {
        let items = function.params.len() + function.input_field_names.len() + function.output_field_names.len();
        FIELD_BYTES + items * PAIR_BYTES
    };
    let struct_size = |parent: &StructArrayFieldSchema| {
        FIELD_BYTES + parent.type_params.len() * PAIR_BYTES + fields_size(&parent.fields)
    };
    let functions: usize = schema.functions.iter().map(function_size).sum();
    let structs: usize = schema.struct_array_fields.iter().map(struct_size).sum();
    schema.encoded_len() + schema.properties.len() * PAIR_BYTES + fields_size(&schema.fields) + functions + structs
}

pub fn description_size(description: &DescribeCollectionResponse) -> usize {
    let decoded = description.schema.as_ref().map_or(0, |schema| schema_size(schema) - schema.encoded_len());
    description.encoded_len() + decoded + description.properties.len() * PAIR_BYTES
}

fn fields_size(fields: &[FieldSchema]) -> usize {
    let pairs: usize = fields.iter().map(|field| field.type_params.len() + field.index_params.len()).sum();
    fields.len() * FIELD_BYTES + pairs * PAIR_BYTES
}

pub(crate) fn index_size(index: &store::Index) -> usize {
    index.encoded_len() + (index.type_params.len() + index.index_params.len() + index.user_params.len()) * PAIR_BYTES
}

pub(crate) fn group_size(group: &store::ResourceGroup) -> usize {
    group.encoded_len() + (group.node_labels.len() + group.transfer_from.len() + group.transfer_to.len()) * PAIR_BYTES
}

impl MemoryLimit {
    pub fn check(self, bytes: usize) -> Result<(), Rejection> {
        let MemoryLimit { name, max_bytes } = self;
        if bytes > max_bytes {
            let detail = format!("{name} would take {bytes} bytes of memory, at most {max_bytes} are accepted");
            return Err(Rejection::ParameterTooLarge { detail });
        }
        Ok(())
    }

    /// Checks the limit only on growth, so that oversized definitions from earlier versions can still shrink.
    pub(crate) fn check_growth(self, rules: Rules, before: usize, after: usize) -> Result<(), Rejection> {
        if rules.limits_decoded_sizes() && after > before { self.check(after) } else { Ok(()) }
    }
}
