//! Routes that read and change cluster settings by their Milvus keys.

use std::collections::BTreeSet;

use http::Method;
use roost_config::milvus_keys::normalize;
use roost_state_machine::pb::settings::{
    Change, ChangeSettingsRequest, ChangeSettingsResponse, GetMilvusValuesRequest, GetMilvusValuesResponse, MilvusValue,
};
use serde_json::{Value, json};

use super::request::JsonFields;
use super::{RouteContext, RouteError, RouteResult};

const CHANGE_SETTINGS: &str = "/roost.settings.v1.Settings/ChangeSettings";
const GET_VALUES: &str = "/roost.settings.v1.Settings/GetMilvusValues";

/// Takes a list `configs` of keys with values, or a single key. A key without a value is removed.
pub(super) async fn alter(ctx: &RouteContext<'_>) -> RouteResult {
    ctx.require_method(&Method::POST)?;
    let request = ChangeSettingsRequest { changes: parse_changes(&ctx.json()?)?, milvus_names: true };
    let reply: ChangeSettingsResponse = ctx.caller.call("alter configurations", CHANGE_SETTINGS, &request).await?;
    let mut body = super::ok_body();
    let pending = reply.settings.iter().filter(|setting| setting.pending.is_some());
    let restart = pending.map(|setting| format!("{} needs a restart", setting.key));
    let unconfirmed =
        reply.unconfirmed.iter().map(|peer| format!("node {} did not confirm: {}", peer.node, peer.reason));
    let warnings: Vec<String> = reply.warnings.iter().cloned().chain(restart).chain(unconfirmed).collect();
    if !warnings.is_empty() {
        // Join the warnings, because all fields of Milvus' response are strings.
        body["warning"] = warnings.join("; ").into();
    }
    Ok(body)
}

fn parse_changes(body: &JsonFields) -> Result<Vec<Change>, RouteError> {
    let not_a_list = || RouteError::bad_request("Invalid request body, configs must be a list of objects");
    let mut changes = Vec::new();
    if let Some(list) = body.get("configs") {
        for item in list.as_array().ok_or_else(not_a_list)? {
            changes.push(parse_change(&JsonFields(item.as_object().ok_or_else(not_a_list)?.clone()))?);
        }
    }
    if changes.is_empty() {
        let single = Some(parse_change(body)?).filter(|single| !single.key.is_empty());
        changes.push(single.ok_or_else(|| RouteError::bad_request("configs array is required and cannot be empty"))?);
    }
    let mut seen = BTreeSet::new();
    for Change { key, .. } in &changes {
        let name = normalize(key);
        if name.is_empty() {
            return Err(RouteError::bad_request("all configs must have a non-empty key"));
        }
        if name.contains("mqtype") {
            let reason = "mqtype configuration cannot be modified: use /management/wal/alter";
            return Err(RouteError::bad_request(format!("{reason}. Invalid key: {key}")));
        }
        if !seen.insert(name) {
            return Err(RouteError::bad_request(format!("duplicate key found: {key}")));
        }
    }
    Ok(changes)
}

fn parse_change(fields: &JsonFields) -> Result<Change, RouteError> {
    let key = fields.string("key")?.unwrap_or_default().to_owned();
    Ok(Change { key, value: fields.string("value")?.map(str::to_owned) })
}

pub(super) async fn get(ctx: &RouteContext<'_>) -> RouteResult {
    ctx.require_method(&Method::GET)?;
    let list = ctx.parameter("keys").ok_or_else(|| RouteError::bad_request("query parameter 'keys' is required"))?;
    let keys: Vec<String> = list.split(',').map(str::trim).filter(|key| !key.is_empty()).map(str::to_owned).collect();
    if keys.is_empty() {
        return Err(RouteError::bad_request("no valid keys provided"));
    }
    let request = GetMilvusValuesRequest { keys };
    let reply: GetMilvusValuesResponse = ctx.caller.call("get configurations", GET_VALUES, &request).await?;
    Ok(json!({ "configs": reply.values.into_iter().map(without_empty_fields).collect::<Value>() }))
}

fn without_empty_fields(MilvusValue { key, value, source, error }: MilvusValue) -> Value {
    let fields = [("key", key), ("value", value), ("source", source), ("error", error)];
    fields.into_iter().filter(|(_, text)| !text.is_empty()).collect()
}
