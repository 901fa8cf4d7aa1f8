//! Propagates the `mmap` and `warmup` settings, which query nodes read only from fields and indexes. A field or index
//! without its own value inherits it from its parent struct field or its collection.

use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::query::FieldIndexInfo;
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::state::catalog::param_key::{MMAP, WARMUP};
use roost_state_machine::state::catalog::vector::is_vector_field;
use roost_state_machine::state::parse_bool;

/// Copies the setting `name` in `from` to `params` as `key`, unless `params` already has that key.
fn inherit(params: &mut Vec<KeyValuePair>, key: &str, from: &[KeyValuePair], name: &str) {
    if params.iter().all(|param| param.key != key) {
        let pair = from.iter().find(|pair| pair.key == name);
        params.extend(pair.map(|pair| KeyValuePair { key: key.to_owned(), value: normalize(key, &pair.value) }));
    }
}

/// Users may write a boolean as `1` or `t`, but segcore accepts only `true`.
fn normalize(key: &str, value: &str) -> String {
    if key == MMAP { (parse_bool(value) == Some(true)).to_string() } else { value.to_owned() }
}

pub fn apply_to_fields(schema: &mut CollectionSchema) {
    let CollectionSchema { fields, struct_array_fields, properties, .. } = schema;
    let from_collection = |field: &mut FieldSchema| {
        let warmup = if is_vector_field(field) { "warmup.vectorField" } else { "warmup.scalarField" };
        inherit(&mut field.type_params, WARMUP, properties, warmup);
        inherit(&mut field.type_params, MMAP, properties, MMAP);
    };
    for field in fields {
        from_collection(field);
    }
    for parent in struct_array_fields {
        inherit(&mut parent.type_params, MMAP, properties, MMAP);
        for member in &mut parent.fields {
            for key in [MMAP, WARMUP] {
                inherit(&mut member.type_params, key, &parent.type_params, key);
            }
            from_collection(member);
        }
    }
}

pub fn apply_to_index(schema: &CollectionSchema, index: &mut FieldIndexInfo) {
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let is_vector = schema.fields.iter().chain(members).any(|f| f.field_id == index.field_id && is_vector_field(f));
    let warmup = if is_vector { "warmup.vectorIndex" } else { "warmup.scalarIndex" };
    inherit(&mut index.index_params, WARMUP, &schema.properties, warmup);
}

#[cfg(test)]
mod tests {
    use roost_state_machine::state::testing::schema;

    use super::*;

    #[test]
    fn mmap_is_normalized_and_inherited_by_system_fields() {
        let mut schema = schema("c");
        schema.fields.push(FieldSchema { field_id: 1, name: "Timestamp".into(), ..FieldSchema::default() });
        schema.properties = vec![KeyValuePair { key: MMAP.into(), value: "1".into() }];
        apply_to_fields(&mut schema);
        let mmap = KeyValuePair { key: MMAP.into(), value: "true".into() };
        assert!(schema.fields.iter().all(|field| field.type_params.contains(&mmap)), "{schema:?}");
    }

    #[test]
    fn a_value_of_the_collection_counts_only_where_none_is_set() {
        let pair = |key: &str, value: &str| KeyValuePair { key: key.into(), value: value.into() };
        let mut schema = schema("c");
        schema.properties =
            ["scalarField", "vectorField", "vectorIndex"].map(|kind| pair(&format!("warmup.{kind}"), kind)).into();
        schema.fields[0].type_params = vec![pair(WARMUP, "own")];
        apply_to_fields(&mut schema);
        assert_eq!(schema.fields[0].type_params, [pair(WARMUP, "own")]);
        assert_eq!(schema.fields[1].type_params.last(), Some(&pair(WARMUP, "vectorField")));
        for (field_id, params) in [(100, vec![]), (101, vec![pair(WARMUP, "vectorIndex")])] {
            let mut index = FieldIndexInfo { field_id, ..FieldIndexInfo::default() };
            apply_to_index(&schema, &mut index);
            assert_eq!(index.index_params, params);
        }
    }
}
