//! Describes the settings of one node to operators and to Milvus' tools, without secrets.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::config::milvus_keys::{self, Effect, normalized};
use roost_core::config::secrecy::{HIDDEN, is_secret_setting, without_logins};
use roost_core::config::{Config, Origin, Scope, Secret};
use roost_core::pb::settings::{ChangeSettingsResponse, MilvusValue, Setting, ShowSettingsResponse, Unconfirmed};
use roost_core::state::settings::Value;

use super::merge::label;
use super::updater::State;

/// Returns the settings that have another value in `next`, with that value.
pub fn differences(running: &Config, next: &Config) -> BTreeMap<String, String> {
    let before = running.settings();
    let mut changed = next.settings();
    changed.retain(|key, value| before.get(key) != Some(&*value));
    for ((key, old), (_, new)) in secrets(running).into_iter().zip(secrets(next)) {
        if old != new {
            changed.insert(key.to_owned(), HIDDEN.to_owned());
        }
    }
    // Each reading of `--dev` makes up another directory.
    if running.ephemeral && next.ephemeral {
        changed.remove("node.data_dir");
    }
    changed
}

/// Returns the values that the list of settings hides.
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

/// Returns all settings of Roost, and then the stored keys of Milvus.
pub fn settings(state: &State, running: &Config) -> Vec<Setting> {
    let defaults = Config::default().settings();
    let mut pending = differences(running, &state.merged.config);
    let fingerprints = running.store_fingerprints();
    let own = running.settings().into_iter().map(|(key, value)| Setting {
        value: without_logins(&value),
        fingerprint: fingerprints.get(key.as_str()).cloned().unwrap_or_default(),
        default_value: defaults.get(&key).cloned().unwrap_or_default(),
        origin: state.merged.origins.get(&key).unwrap_or(&Origin::Default).to_string(),
        scope: Scope::of(&key).unwrap_or(Scope::Node).name().to_owned(),
        pending: pending.remove(&key).map(|value| without_logins(&value)),
        key,
    });
    own.chain(state.stored.values.iter().filter(|value| value.is_milvus).map(of_milvus)).collect()
}

fn of_milvus(value: &Value) -> Setting {
    let shipped = milvus_keys::find(&value.name).map_or("", |row| row.shipped);
    let shown = |text: &str| if is_secret_setting(&value.name, text) { HIDDEN.to_owned() } else { text.to_owned() };
    Setting {
        key: label(value),
        value: shown(&value.text),
        default_value: shown(shipped),
        origin: Origin::Cluster.to_string(),
        scope: "milvus".to_owned(),
        pending: None,
        fingerprint: String::new(),
    }
}

/// Returns the answer to a change of these keys, from what the members show after it.
pub fn confirmation(
    shown: ShowSettingsResponse,
    keys: &BTreeSet<String>,
    warnings: Vec<String>,
) -> ChangeSettingsResponse {
    let mut settings = shown.nodes.first().map(|leader| leader.settings.clone()).unwrap_or_default();
    settings.retain(|setting| keys.contains(&setting.key));
    let unconfirmed = shown.unconfirmed;
    let mut answer = ChangeSettingsResponse { settings, confirmed: Vec::new(), unconfirmed, warnings };
    for member in shown.nodes {
        let node = member.node;
        // A value may contradict the files of one node.
        let ignored = member.ignored.into_iter().find(|ignored| keys.contains(&ignored.key));
        match ignored {
            Some(ignored) => answer.unconfirmed.push(Unconfirmed { node, reason: ignored.reason }),
            None if member.current => answer.confirmed.push(node),
            None => answer.unconfirmed.push(Unconfirmed { node, reason: "it has not caught up with the log".into() }),
        }
    }
    answer.confirmed.sort_unstable();
    answer
}

/// Returns the values of Milvus' keys, with Milvus' names of their sources and its texts for errors.
pub fn milvus_values(state: &State, running: &Config, keys: Vec<String>) -> Vec<MilvusValue> {
    let shown = running.shown();
    let answer = |key: String| {
        let found = milvus_value(state, &shown, &key);
        let exists = found.is_some() || milvus_keys::find(&key).is_some();
        if exists && is_secret_setting(&key, found.as_ref().map_or("", |(text, _)| text.as_str())) {
            return MilvusValue { key, error: "access to sensitive config key is denied".into(), ..Default::default() };
        }
        match found {
            Some((value, source)) => MilvusValue { key, value, source: source.to_owned(), error: String::new() },
            None => MilvusValue { error: format!("{key}: key not found"), key, ..Default::default() },
        }
    };
    keys.into_iter().map(answer).collect()
}

fn milvus_value(state: &State, shown: &BTreeMap<String, String>, key: &str) -> Option<(String, &'static str)> {
    let row = milvus_keys::find(key).filter(|row| !row.name.ends_with('*'));
    if let Some(row) = row
        && let Effect::Taken { setting, .. } = row.effect
        && state.merged.origins.get(setting).is_some_and(|origin| !matches!(origin, Origin::Milvus { .. }))
        && let Some(value) = shown.get(row.name)
    {
        return Some((value.clone(), "RuntimeSource"));
    }
    let name = normalized(key);
    if let Some(stored) = state.stored.values.iter().rfind(|one| one.is_milvus && normalized(&one.name) == name) {
        return Some((stored.text.clone(), "EtcdSource"));
    }
    match state.base.sources.milvus().value(key) {
        Some((value, source)) if source.starts_with("the variable") => Some((value, "EnvironmentSource")),
        Some((value, _)) => Some((value, "FileSource")),
        None => row.map(|row| (row.shipped.to_owned(), "FileSource")),
    }
}
