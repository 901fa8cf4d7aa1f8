//! Describes the settings of one node to operators and to Milvus' tools, without secrets.

use std::collections::{BTreeMap, BTreeSet};

use roost_config::milvus_keys::{self, KeyEffect, normalize};
use roost_config::redact::{REDACTED, is_secret_setting, redact_urls};
use roost_config::{Config, Secret, SettingScope, ValueOrigin};
use roost_state_machine::pb::settings::{
    ChangeSettingsResponse, MilvusValue, Setting, ShowSettingsResponse, Unconfirmed,
};
use roost_state_machine::state::cluster::settings::StoredSetting;

use super::merge::label;
use super::updater::SettingsState;

/// Returns the settings that differ in `next`, with their new values.
pub fn diff(running: &Config, next: &Config) -> BTreeMap<String, String> {
    let before = running.settings();
    let mut changed = next.settings();
    changed.retain(|key, value| before.get(key) != Some(&*value));
    for ((key, old), (_, new)) in secrets(running).into_iter().zip(secrets(next)) {
        if old != new {
            changed.insert(key.to_owned(), REDACTED.to_owned());
        }
    }
    // With `--dev`, each configuration load generates a new data directory.
    if running.ephemeral && next.ephemeral {
        changed.remove("node.data_dir");
    }
    changed
}

/// Returns the secrets, which `Config::settings` redacts and which must therefore be compared separately.
fn secrets(config: &Config) -> [(&'static str, Option<&Secret>); 6] {
    let storage = &config.object_storage;
    [
        ("cluster.secret", config.cluster.secret.as_ref().filter(|_| !config.random_secret)),
        ("milvus.password", config.milvus.password.as_ref()),
        ("security.default_root_password", Some(&config.security.default_root_password)),
        ("object_storage.access_key_id", Some(&storage.access_key_id)),
        ("object_storage.secret_access_key", Some(&storage.secret_access_key)),
        ("object_storage.gcp_credential", Some(&storage.gcp_credential)),
    ]
}

/// Returns all Roost settings, followed by the stored Milvus keys.
pub fn settings(state: &SettingsState, running: &Config) -> Vec<Setting> {
    let defaults = Config::default().settings();
    let mut pending = diff(running, &state.merged.config);
    let fingerprints = running.store_fingerprints();
    let roost = running.settings().into_iter().map(|(key, value)| Setting {
        value: redact_urls(&value),
        fingerprint: fingerprints.get(key.as_str()).cloned().unwrap_or_default(),
        default_value: defaults.get(&key).cloned().unwrap_or_default(),
        origin: state.merged.origins.get(&key).unwrap_or(&ValueOrigin::Default).to_string(),
        scope: SettingScope::for_key(&key).unwrap_or(SettingScope::Node).name().to_owned(),
        pending: pending.remove(&key).map(|value| redact_urls(&value)),
        key,
    });
    roost.chain(state.stored.values.iter().filter(|value| value.is_milvus).map(milvus_setting)).collect()
}

fn milvus_setting(value: &StoredSetting) -> Setting {
    let default = milvus_keys::find(&value.name).map_or("", |spec| spec.shipped);
    let redact = |text: &str| if is_secret_setting(&value.name, text) { REDACTED.to_owned() } else { text.to_owned() };
    Setting {
        key: label(value),
        value: redact(&value.text),
        default_value: redact(default),
        origin: ValueOrigin::Cluster.to_string(),
        scope: "milvus".to_owned(),
        pending: None,
        fingerprint: String::new(),
    }
}

/// Builds the response to a change of `keys` from the settings that the members report afterwards.
pub fn change_response(
    members: ShowSettingsResponse,
    keys: &BTreeSet<String>,
    warnings: Vec<String>,
) -> ChangeSettingsResponse {
    let mut settings = members.nodes.first().map(|leader| leader.settings.clone()).unwrap_or_default();
    settings.retain(|setting| keys.contains(&setting.key));
    let unconfirmed = members.unconfirmed;
    let mut response = ChangeSettingsResponse { settings, confirmed: Vec::new(), unconfirmed, warnings };
    for member in members.nodes {
        let node = member.node;
        // A value may conflict with one node's local configuration.
        let ignored = member.ignored.into_iter().find(|ignored| keys.contains(&ignored.key));
        match ignored {
            Some(ignored) => response.unconfirmed.push(Unconfirmed { node, reason: ignored.reason }),
            None if member.current => response.confirmed.push(node),
            None => {
                response.unconfirmed.push(Unconfirmed { node, reason: "it has not caught up with the Raft log".into() })
            }
        }
    }
    response.confirmed.sort_unstable();
    response
}

/// Looks up Milvus keys, using Milvus' own source names and error messages.
pub fn milvus_values(state: &SettingsState, running: &Config, keys: Vec<String>) -> Vec<MilvusValue> {
    let effective = running.list_settings();
    let lookup = |key: String| {
        let entry = milvus_value(state, &effective, &key);
        let exists = entry.is_some() || milvus_keys::find(&key).is_some();
        if exists && is_secret_setting(&key, entry.as_ref().map_or("", |(text, _)| text.as_str())) {
            return MilvusValue { key, error: "access to sensitive config key is denied".into(), ..Default::default() };
        }
        match entry {
            Some((value, source)) => MilvusValue { key, value, source: source.to_owned(), error: String::new() },
            None => MilvusValue { error: format!("{key}: key not found"), key, ..Default::default() },
        }
    };
    keys.into_iter().map(lookup).collect()
}

fn milvus_value(
    state: &SettingsState,
    effective: &BTreeMap<String, String>,
    key: &str,
) -> Option<(String, &'static str)> {
    let spec = milvus_keys::find(key).filter(|spec| !spec.name.ends_with('*'));
    if let Some(spec) = spec
        && let KeyEffect::Mapped { setting, .. } = spec.effect
        && state.merged.origins.get(setting).is_some_and(|origin| !matches!(origin, ValueOrigin::Milvus { .. }))
        && let Some(value) = effective.get(spec.name)
    {
        return Some((value.clone(), "RuntimeSource"));
    }
    let name = normalize(key);
    if let Some(stored) = state.stored.values.iter().rfind(|value| value.is_milvus && normalize(&value.name) == name) {
        return Some((stored.text.clone(), "EtcdSource"));
    }
    match state.base.sources.milvus().value(key) {
        Some((value, source)) if source.starts_with("the variable") => Some((value, "EnvironmentSource")),
        Some((value, _)) => Some((value, "FileSource")),
        None => spec.map(|spec| (spec.shipped.to_owned(), "FileSource")),
    }
}
