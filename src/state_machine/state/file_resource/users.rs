//! The collections that use a file resource. Their analyzers name it, so each change of a schema finds its resources
//! in the same entry, and no resource can be removed in between.

use std::collections::BTreeSet;
use std::io;

use prost::Message;
use roost_raft::kv::Read;
use serde_json::Value;

use super::{FILE_RESOURCE_USERS, FILE_RESOURCES, SINCE};
use crate::error::Rejection;
use crate::pb::messages::MessageType;
use crate::pb::schema::{CollectionSchema, FieldSchema};
use crate::pb::store;
use crate::state::broadcast::BroadcastView;
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::{MAX_LOOKED_AT_BROADCASTS, scaled};
use crate::state::param_key::ENABLE_ANALYZER;
use crate::state::worker::{self, Feature};
use crate::state::{name, switch};

/// The parameters of a field that hold analyzers, as JSON.
const ANALYZERS: [&str; 2] = ["analyzer_params", "multi_analyzer_params"];

/// Returns the resources that the parameters of an analyzer name: `{"type": "remote", "resource_name": ...}`.
pub fn named_by(params: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut open = Vec::from_iter(serde_json::from_str::<Value>(params).ok());
    while let Some(value) = open.pop() {
        if value["type"] == "remote" {
            names.extend(value["resource_name"].as_str().map(str::to_owned));
        }
        match value {
            Value::Object(members) => open.extend(members.into_values()),
            Value::Array(items) => open.extend(items),
            _ => {}
        }
    }
    names
}

/// Returns the resources that the analyzers of a schema name.
pub fn named_in(schema: &CollectionSchema) -> BTreeSet<String> {
    let params = schema.fields.iter().filter(|field| is_analyzed(field)).flat_map(|field| &field.type_params);
    params.filter(|pair| ANALYZERS.contains(&pair.key.as_str())).flat_map(|pair| named_by(&pair.value)).collect()
}

fn is_analyzed(field: &FieldSchema) -> bool {
    let mut switches = field.type_params.iter().filter(|pair| pair.key == ENABLE_ANALYZER);
    switches.any(|pair| switch(&pair.value.trim().to_lowercase()) == Some(true))
}

/// Returns the ids of the resources that a schema needs, in order. Fails if one is missing.
pub(in crate::state) fn resolve(ctx: &CommandContext<'_, '_>, schema: &CollectionSchema) -> Result<Vec<i64>, Refusal> {
    let mut ids = Vec::new();
    // Without any resource so far, the nodes are those of Milvus 2.6, or have refused the analyzer.
    if ctx.apply_version < SINCE || super::version(ctx.txn)? == 0 {
        return Ok(ids);
    }
    for name in named_in(schema) {
        let missing = || Rejection::invalid(format!("file resource {} not found", name::shown(&name)));
        ids.push(FILE_RESOURCES.get(ctx.txn, &name)?.ok_or_else(missing)?.id);
    }
    ids.sort_unstable();
    Ok(ids)
}

/// Must precede each write of a new or changed schema. Sets its ids of resources, and returns whether they changed.
pub(in crate::state) fn bind(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    schema: &mut CollectionSchema,
) -> Result<bool, Refusal> {
    if ctx.apply_version < SINCE {
        return Ok(false);
    }
    let ids = resolve(ctx, schema)?;
    for id in &ids {
        if FILE_RESOURCE_USERS.get(ctx.txn, &(*id, collection_id))?.is_none() {
            worker::begin_use(ctx, Feature::FileResourcesInSchema)?;
        }
    }
    Ok(record(ctx, collection_id, schema, ids)?)
}

/// Like [`bind`] for a collection from Milvus, which has used its resources already.
pub(in crate::state) fn adopt(ctx: &mut CommandContext<'_, '_>, row: &mut store::Collection) -> Result<(), Refusal> {
    let mut schema = row.decoded_schema()?;
    let ids = resolve(ctx, &schema)?;
    if record(ctx, row.id, &mut schema, ids)? {
        row.schema = schema.encode_to_vec();
    }
    Ok(())
}

fn record(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    schema: &mut CollectionSchema,
    ids: Vec<i64>,
) -> io::Result<bool> {
    for id in &schema.file_resource_ids {
        FILE_RESOURCE_USERS.delete_if_there(ctx.txn, &(*id, collection_id))?;
    }
    for id in &ids {
        FILE_RESOURCE_USERS.put(ctx.txn, &(*id, collection_id), &store::Present {});
    }
    let changed = schema.file_resource_ids != ids;
    schema.file_resource_ids = ids;
    Ok(changed)
}

/// Frees the resources of a collection that is dropped.
pub(in crate::state) fn release(ctx: &mut CommandContext<'_, '_>, row: &store::Collection) -> io::Result<()> {
    if !is_any_used(ctx.txn)? {
        return Ok(());
    }
    let ids = row.decoded_schema()?.file_resource_ids;
    ids.into_iter().try_for_each(|id| FILE_RESOURCE_USERS.delete_if_there(ctx.txn, &(id, row.id)))
}

/// Returns the ids of the collections that use a resource.
pub fn users(read: &dyn Read, id: i64) -> io::Result<Vec<i64>> {
    let rows = FILE_RESOURCE_USERS.page(read, &id, None, usize::MAX)?;
    Ok(rows.into_iter().map(|((_, collection_id), _)| collection_id).collect())
}

/// Whether a dropped collection may still need its resources. A streaming node ends if it reads a schema in its log,
/// and lacks a resource of it.
pub fn is_any_drop_unconsumed(read: &dyn Read) -> io::Result<bool> {
    let broadcasts = BroadcastView::new(read);
    let most = scaled(MAX_LOOKED_AT_BROADCASTS);
    let pending = broadcasts.ids(store::BroadcastState::Pending, None, most)?;
    for id in &pending {
        let Some(task) = broadcasts.task(*id)? else { continue };
        if task.ack_sync_up && task.message_type == i32::from(MessageType::DropCollection) {
            return Ok(true);
        }
    }
    Ok(pending.len() == most)
}

/// Whether a streaming node may find a schema with a resource in a log.
pub fn is_any_needed(read: &dyn Read) -> io::Result<bool> {
    Ok(super::version(read)? > 0 && (is_any_used(read)? || is_any_drop_unconsumed(read)?))
}

fn is_any_used(read: &dyn Read) -> io::Result<bool> {
    // The version is cheaper to read than a range.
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
        assert!(named_by(params).iter().eq(["terms", "words"]));
        for without in ["", "{", "[1]", r#"{"type": "remote", "resource_name": 7}"#] {
            assert!(named_by(without).is_empty(), "{without}");
        }
    }
}
