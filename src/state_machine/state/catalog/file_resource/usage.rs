//! Tracks which collections use each file resource. Analyzers refer to resources by name. A schema change resolves the
//! names in the same Raft entry, so a resource cannot be removed in between.

use std::collections::BTreeSet;
use std::io;

use prost::Message;
use roost_machine::kv::Read;
use serde_json::Value;

use super::{FILE_RESOURCE_USERS, FILE_RESOURCES};
use crate::error::Rejection;
use crate::pb::messages::MessageType;
use crate::pb::schema::{CollectionSchema, FieldSchema};
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::catalog::param_key::ENABLE_ANALYZER;
use crate::state::cluster::worker::{self, Feature};
use crate::state::engine::limits::{MAX_SCANNED_BROADCASTS, test_scaled};
use crate::state::streaming::broadcast::BroadcastView;
use crate::state::{ApplyError, CommandContext, parse_bool};

/// The parameters of a field that hold analyzers, as JSON.
const ANALYZER_KEYS: [&str; 2] = ["analyzer_params", "multi_analyzer_params"];

/// Returns the resource names in an analyzer's parameters: `{"type": "remote", "resource_name": ...}`.
pub fn names_in_params(params: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut stack = Vec::from_iter(serde_json::from_str::<Value>(params).ok());
    while let Some(value) = stack.pop() {
        if value["type"] == "remote" {
            names.extend(value["resource_name"].as_str().map(str::to_owned));
        }
        match value {
            Value::Object(members) => stack.extend(members.into_values()),
            Value::Array(items) => stack.extend(items),
            _ => {}
        }
    }
    names
}

/// Returns the names of the resources that a schema's analyzers refer to.
pub fn names_in_schema(schema: &CollectionSchema) -> BTreeSet<String> {
    let params = schema.fields.iter().filter(|field| has_analyzer(field)).flat_map(|field| &field.type_params);
    params
        .filter(|pair| ANALYZER_KEYS.contains(&pair.key.as_str()))
        .flat_map(|pair| names_in_params(&pair.value))
        .collect()
}

fn has_analyzer(field: &FieldSchema) -> bool {
    let mut flags = field.type_params.iter().filter(|pair| pair.key == ENABLE_ANALYZER);
    flags.any(|pair| parse_bool(&pair.value.trim().to_lowercase()) == Some(true))
}

/// Returns the sorted ids of the resources that a schema needs. Fails if a resource does not exist.
pub(crate) fn resolve(ctx: &CommandContext<'_, '_>, schema: &CollectionSchema) -> Result<Vec<i64>, ApplyError> {
    let mut ids = Vec::new();
    // If no resource was ever added, the nodes either run Milvus 2.6 or have already rejected the analyzer.
    if !ctx.rules.binds_file_resources() || super::version(ctx.txn)? == 0 {
        return Ok(ids);
    }
    for name in names_in_schema(schema) {
        let missing = || Rejection::invalid(format!("file resource {} not found", name::truncate(&name)));
        ids.push(FILE_RESOURCES.get(ctx.txn, &name)?.ok_or_else(missing)?.id);
    }
    ids.sort_unstable();
    Ok(ids)
}

/// Sets the schema's resource ids and returns whether they changed. Must be called before a schema is written.
pub(crate) fn bind(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    schema: &mut CollectionSchema,
) -> Result<bool, ApplyError> {
    if !ctx.rules.binds_file_resources() {
        return Ok(false);
    }
    let ids = resolve(ctx, schema)?;
    for id in &ids {
        if FILE_RESOURCE_USERS.get(ctx.txn, &(*id, collection_id))?.is_none() {
            worker::use_feature(ctx, Feature::FileResourcesInSchema)?;
        }
    }
    Ok(record_usage(ctx, collection_id, schema, ids)?)
}

/// Like [`bind`], but skips the check that all nodes support the feature: a migrated collection already uses it.
pub(crate) fn bind_migrated(ctx: &mut CommandContext<'_, '_>, row: &mut store::Collection) -> Result<(), ApplyError> {
    let mut schema = row.decoded_schema()?;
    let ids = resolve(ctx, &schema)?;
    if record_usage(ctx, row.id, &mut schema, ids)? {
        row.schema = schema.encode_to_vec();
    }
    Ok(())
}

fn record_usage(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    schema: &mut CollectionSchema,
    ids: Vec<i64>,
) -> io::Result<bool> {
    for id in &schema.file_resource_ids {
        FILE_RESOURCE_USERS.delete_if_exists(ctx.txn, &(*id, collection_id))?;
    }
    for id in &ids {
        FILE_RESOURCE_USERS.put(ctx.txn, &(*id, collection_id), &store::Present {});
    }
    let changed = schema.file_resource_ids != ids;
    schema.file_resource_ids = ids;
    Ok(changed)
}

/// Removes a dropped collection's references to resources.
pub(crate) fn release(ctx: &mut CommandContext<'_, '_>, row: &store::Collection) -> io::Result<()> {
    if !is_any_used(ctx.txn)? {
        return Ok(());
    }
    let ids = row.decoded_schema()?.file_resource_ids;
    ids.into_iter().try_for_each(|id| FILE_RESOURCE_USERS.delete_if_exists(ctx.txn, &(id, row.id)))
}

/// Returns the ids of the collections that use a resource.
pub fn collections_using(read: &dyn Read, id: i64) -> io::Result<Vec<i64>> {
    let rows = FILE_RESOURCE_USERS.page(read, &id, None, usize::MAX)?;
    Ok(rows.into_iter().map(|((_, collection_id), _)| collection_id).collect())
}

/// Whether a dropped collection may still need its resources, because its drop message is not consumed yet. A streaming
/// node exits if it reads a schema from the WAL that refers to a missing resource.
pub fn has_unconsumed_drop(read: &dyn Read) -> io::Result<bool> {
    let broadcasts = BroadcastView::new(read);
    let limit = test_scaled(MAX_SCANNED_BROADCASTS);
    let pending = broadcasts.ids(store::BroadcastState::Pending, None, limit)?;
    for id in &pending {
        let Some(task) = broadcasts.task(*id)? else { continue };
        if task.ack_sync_up && task.message_type == i32::from(MessageType::DropCollection) {
            return Ok(true);
        }
    }
    Ok(pending.len() == limit)
}

/// Whether a streaming node may still read a schema from a WAL that refers to a resource.
pub fn is_any_needed(read: &dyn Read) -> io::Result<bool> {
    Ok(super::version(read)? > 0 && (is_any_used(read)? || has_unconsumed_drop(read)?))
}

fn is_any_used(read: &dyn Read) -> io::Result<bool> {
    // Check the version first, because a point read is cheaper than a range scan.
    Ok(super::version(read)? > 0 && !FILE_RESOURCE_USERS.page(read, &(), None, 1)?.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_files_are_found_at_any_depth() {
        let params = r#"{
            "tokenizer": {"type": "jieba", "extra_dict_file": {"type": "remote", "resource_name": "terms"}},
            "filter": [
                "lowercase",
                {"type": "stop", "stop_words_file": {"type": "remote", "resource_name": "words"}},
                {"type": "synonym", "synonyms_file": {"type": "local", "resource_name": "unused"}}
            ]}"#;
        assert!(names_in_params(params).iter().eq(["terms", "words"]));
        for params in ["", "{", "[1]", r#"{"type": "remote", "resource_name": 7}"#] {
            assert!(names_in_params(params).is_empty(), "{params}");
        }
    }
}
