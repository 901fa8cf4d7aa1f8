//! Changes and reads the settings of the cluster under Milvus' names.

use std::collections::BTreeSet;

use http::{Method, StatusCode};
use roost_core::config::milvus_keys::normalized;
use roost_core::pb::settings::{
    Change, ChangeSettingsRequest, ChangeSettingsResponse, GetMilvusValuesRequest, GetMilvusValuesResponse, MilvusValue,
};
use roost_core::rpc::Proof;
use serde_json::{Value, json};

use super::request::Fields;
use super::{Answer, Asked, Failure};

const CHANGE_SETTINGS: &str = "/roost.settings.v1.Settings/ChangeSettings";
const GET_VALUES: &str = "/roost.settings.v1.Settings/GetMilvusValues";

/// Takes a list `configs` of keys with values, or a single key. A key without a value is removed.
pub(super) async fn alter(asked: &Asked<'_>) -> Answer {
    asked.require(&Method::POST)?;
    // Settings can turn off the proxies' authorization, and make rows expire.
    if asked.caller.proof == Proof::Address {
        let reason = "a change of settings requires the cluster's secret (Authorization: Bearer) or an admin";
        return Err(Failure::new(StatusCode::UNAUTHORIZED, reason));
    }
    let request = ChangeSettingsRequest { changes: changes(&asked.json()?)?, milvus_names: true };
    let answer: ChangeSettingsResponse = asked.caller.call("alter configurations", CHANGE_SETTINGS, &request).await?;
    let mut body = super::done();
    let pending = answer.settings.iter().filter(|setting| setting.pending.is_some());
    let restart = pending.map(|setting| format!("{} needs a restart", setting.key));
    let unconfirmed = answer.unconfirmed.iter().map(|one| format!("node {} did not confirm: {}", one.node, one.reason));
    let warnings: Vec<String> = answer.warnings.iter().cloned().chain(restart).chain(unconfirmed).collect();
    if !warnings.is_empty() {
        // One text, because Milvus' answer has only texts.
        body["warning"] = warnings.join("; ").into();
    }
    Ok(body)
}

fn changes(body: &Fields) -> Result<Vec<Change>, Failure> {
    let not_a_list = || Failure::bad_request("Invalid request body, configs must be a list of objects");
    let mut changes = Vec::new();
    if let Some(listed) = body.get("configs") {
        for item in listed.as_array().ok_or_else(not_a_list)? {
            changes.push(change(&Fields(item.as_object().ok_or_else(not_a_list)?.clone()))?);
        }
    }
    if changes.is_empty() {
        let single = Some(change(body)?).filter(|single| !single.key.is_empty());
        changes.push(single.ok_or_else(|| Failure::bad_request("configs array is required and cannot be empty"))?);
    }
    let mut seen = BTreeSet::new();
    for Change { key, .. } in &changes {
        let name = normalized(key);
        if name.is_empty() {
            return Err(Failure::bad_request("all configs must have a non-empty key"));
        }
        if name.contains("mqtype") {
            let reason = "mqtype configuration cannot be modified: Roost cannot change the log of a cluster";
            return Err(Failure::bad_request(format!("{reason}. Invalid key: {key}")));
        }
        if !seen.insert(name) {
            return Err(Failure::bad_request(format!("duplicate key found: {key}")));
        }
    }
    Ok(changes)
}

fn change(fields: &Fields) -> Result<Change, Failure> {
    let key = fields.text("key")?.unwrap_or_default().to_owned();
    Ok(Change { key, value: fields.text("value")?.map(str::to_owned) })
}

pub(super) async fn get(asked: &Asked<'_>) -> Answer {
    asked.require(&Method::GET)?;
    let listed = asked.parameter("keys").ok_or_else(|| Failure::bad_request("query parameter 'keys' is required"))?;
    let keys: Vec<String> = listed.split(',').map(str::trim).filter(|key| !key.is_empty()).map(str::to_owned).collect();
    if keys.is_empty() {
        return Err(Failure::bad_request("no valid keys provided"));
    }
    let request = GetMilvusValuesRequest { keys };
    let answer: GetMilvusValuesResponse = asked.caller.call("get configurations", GET_VALUES, &request).await?;
    Ok(json!({ "configs": answer.values.into_iter().map(without_empty_fields).collect::<Value>() }))
}

fn without_empty_fields(MilvusValue { key, value, source, error }: MilvusValue) -> Value {
    let fields = [("key", key), ("value", value), ("source", source), ("error", error)];
    fields.into_iter().filter(|(_, text)| !text.is_empty()).collect()
}
