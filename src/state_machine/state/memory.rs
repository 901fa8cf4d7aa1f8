//! What the definitions that users store take in memory once they are decoded.
//!
//! Many calls decode or copy all of a schema, of a collection's indexes or of the resource groups. An empty item has
//! two bytes in a row and a hundred in memory, so only a limit on this estimate bounds what those calls take.

use prost::Message;

use crate::error::Rejection;
use crate::pb::milvus::DescribeCollectionResponse;
use crate::pb::schema::{CollectionSchema, FieldSchema, FunctionSchema, StructArrayFieldSchema};
use crate::pb::store;

#[derive(Clone, Copy)]
pub struct MemoryLimit {
    of: &'static str,
    most: usize,
}

/// Enough for 1,024 fields. It is the lowest, because calls hold a schema while they wait.
pub const SCHEMA: MemoryLimit = MemoryLimit { of: "the schema", most: 3 << 19 };
pub(super) const INDEXES: MemoryLimit = MemoryLimit { of: "the indexes of the collection", most: 4 << 20 };
pub(super) const GROUPS: MemoryLimit = MemoryLimit { of: "the resource groups", most: 4 << 20 };

const LIMITED_SINCE: u32 = 11;
/// An item of a list of parameters, with the allocations of its texts.
const PAIR_BYTES: usize = 112;
/// A field or a function. It is no `size_of`, because all builds must apply an entry alike.
const PART_BYTES: usize = 320;

pub fn of_schema(schema: &CollectionSchema) -> usize {
    let of_function = |function: &FunctionSchema| {
        let items = function.params.len() + function.input_field_names.len() + function.output_field_names.len();
        PART_BYTES + items * PAIR_BYTES
    };
    let of_struct = |parent: &StructArrayFieldSchema| {
        PART_BYTES + parent.type_params.len() * PAIR_BYTES + of_fields(&parent.fields)
    };
    let functions: usize = schema.functions.iter().map(of_function).sum();
    let structs: usize = schema.struct_array_fields.iter().map(of_struct).sum();
    schema.encoded_len() + schema.properties.len() * PAIR_BYTES + of_fields(&schema.fields) + functions + structs
}

pub fn of_description(description: &DescribeCollectionResponse) -> usize {
    let decoded = description.schema.as_ref().map_or(0, |schema| of_schema(schema) - schema.encoded_len());
    description.encoded_len() + decoded + description.properties.len() * PAIR_BYTES
}

fn of_fields(fields: &[FieldSchema]) -> usize {
    let pairs: usize = fields.iter().map(|field| field.type_params.len() + field.index_params.len()).sum();
    fields.len() * PART_BYTES + pairs * PAIR_BYTES
}

pub(super) fn of_index(index: &store::Index) -> usize {
    index.encoded_len() + (index.type_params.len() + index.index_params.len() + index.user_params.len()) * PAIR_BYTES
}

pub(super) fn of_group(group: &store::ResourceGroup) -> usize {
    group.encoded_len() + (group.node_labels.len() + group.transfer_from.len() + group.transfer_to.len()) * PAIR_BYTES
}

impl MemoryLimit {
    pub fn check(self, bytes: usize) -> Result<(), Rejection> {
        let MemoryLimit { of, most } = self;
        if bytes > most {
            let detail = format!("{of} would take {bytes} bytes of memory, at most {most} are accepted");
            return Err(Rejection::ParameterTooLarge { detail });
        }
        Ok(())
    }

    /// What an earlier version has stored beyond the limit may still shrink.
    pub(super) fn check_growth(self, apply_version: u32, before: usize, after: usize) -> Result<(), Rejection> {
        if apply_version >= LIMITED_SINCE && after > before { self.check(after) } else { Ok(()) }
    }
}
