//! Translates the values of Milvus keys into Roost settings, driven by the key table.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::Value;

use super::convert::{self, default_value};
use super::read::Entry;
use super::{Format, KNOWHERE_PREFIX, KeyEffect, KeySpec, MilvusConfig, all, diskann, find, group_prefix, normalize};
use crate::redact::is_secret_setting;
use crate::{ConfigProblem, RawSetting, ValueOrigin};

pub(super) const CLUSTER_SOURCE: &str = "the cluster's config/ keys";
const SHIPPED_SOURCE: &str = "the shipped milvus.yaml";

/// Roost settings derived from Milvus keys, with the errors and warnings about those keys.
#[derive(Default)]
pub struct TranslatedSettings {
    pub values: Vec<RawSetting>,
    pub errors: Vec<ConfigProblem>,
    pub warnings: Vec<ConfigProblem>,
}

/// The result of converting one Milvus key to its setting.
pub(super) struct Conversion<'a> {
    pub text: Result<Option<String>, String>,
    /// The entries that the result depends on, starting with the key's own entry.
    inputs: Vec<&'a Entry>,
}

impl MilvusConfig {
    /// Returns the Roost settings derived from Milvus' files and environment variables.
    pub fn settings(&self) -> TranslatedSettings {
        if !self.is_loaded {
            return TranslatedSettings::default();
        }
        let mut translated = self.translate(&MilvusConfig::default(), None);
        translated.errors.extend(self.errors.iter().cloned());
        translated.errors.extend(self.unknown_security_keys());
        translated.warnings.extend(self.warnings.iter().cloned());
        translated.warnings.extend(self.lint());
        translated.warnings.extend(self.no_effect_warnings());
        translated
    }

    /// Returns the settings affected by `config_keys`: Milvus' dynamic overrides in etcd, which have top precedence.
    pub fn translate_overrides(&self, config_keys: &BTreeMap<String, String>) -> TranslatedSettings {
        if config_keys.is_empty() {
            return TranslatedSettings::default();
        }
        let mut config = self.clone();
        for (name, value) in config_keys {
            config.entries.insert(normalize(name), Entry::new(name, value, CLUSTER_SOURCE.to_owned()));
        }
        let mut translated = config.translate(self, Some(CLUSTER_SOURCE));
        translated.values.retain(|raw| !self.is_unaffected(raw));
        translated
    }

    /// Whether `raw` was recomputed only due to a related key, and is unchanged. It must not override Roost's own
    /// value.
    fn is_unaffected(&self, raw: &RawSetting) -> bool {
        let ValueOrigin::Milvus { key: cause, .. } = &raw.origin else { return false };
        let mut is_same = false;
        for key in all() {
            match key.effect {
                KeyEffect::Mapped { setting, .. } if setting == raw.key && key.name == cause => return false,
                KeyEffect::Mapped { setting, format } if setting == raw.key => {
                    is_same |= self.compute(key, setting, format).text == Ok(Some(raw.text.clone()));
                }
                _ => {}
            }
        }
        is_same
    }

    /// With a `source`, translates only the keys that depend on its values. `baseline` lacks the values to translate.
    fn translate(&self, baseline: &MilvusConfig, source: Option<&str>) -> TranslatedSettings {
        let is_relevant = |entry: &&Entry| source.is_none_or(|source| entry.source == source);
        let mut translated = TranslatedSettings::default();
        for key in all() {
            match key.effect {
                KeyEffect::Mapped { setting, format } => {
                    let Conversion { text, inputs } = self.compute(key, setting, format);
                    let cause = inputs.into_iter().find(is_relevant);
                    let is_set = self.entries_for(key).iter().any(is_relevant);
                    let is_affected = cause.is_some() && text != baseline.compute(key, setting, format).text;
                    // Leaving an optional setting unset has its own meaning, so pass on even Milvus' default.
                    if is_set || is_affected || source.is_none() && default_value(setting).is_null() {
                        self.add_setting(key, setting, text, cause, &mut translated);
                    }
                }
                KeyEffect::Refused(reason) => {
                    let entries = self.entries_for(key).into_iter().filter(is_relevant);
                    let changed = entries.filter(|entry| !convert::is_shipped(key, &entry.value));
                    let refuse = |entry| key_problem(key, entry, &format!("refused: {reason}"));
                    translated.errors.extend(changed.map(refuse));
                }
                KeyEffect::ForNodes | KeyEffect::Unused(_) => {}
            }
        }
        translated
    }

    fn add_setting(
        &self,
        key: &KeySpec,
        setting: &str,
        text: Result<Option<String>, String>,
        cause: Option<&Entry>,
        translated: &mut TranslatedSettings,
    ) {
        let own_entry = self.entry(key);
        let text = match (text, own_entry) {
            (Ok(Some(text)), _) => text,
            (Ok(None), _) => return,
            (Err(reason), Some(own_entry)) => return translated.errors.push(key_problem(key, own_entry, &reason)),
            (Err(reason), None) => return translated.errors.push(ConfigProblem { key: key.name.to_owned(), reason }),
        };
        if cause.is_none() && text.is_empty() {
            return;
        }
        // If two keys map to one setting, the key with a non-default value wins.
        if let Some(index) = translated.values.iter().position(|raw| raw.key == setting) {
            if own_entry.is_none_or(|own_entry| convert::is_shipped(key, &own_entry.value)) {
                return;
            }
            translated.values.remove(index);
        }
        let name = cause.and_then(|entry| find(&entry.name)).map_or(key.name, |spec| spec.name);
        let source = cause.map_or(SHIPPED_SOURCE, |entry| entry.source.as_str());
        let origin = ValueOrigin::Milvus { key: name.to_owned(), source: source.to_owned() };
        translated.values.push(RawSetting { key: setting.to_owned(), text, origin });
    }

    pub(super) fn compute(&self, key: &KeySpec, setting: &str, format: Format) -> Conversion<'_> {
        let inputs = self.entries_for(key);
        if group_prefix(key).is_some() {
            return Conversion { text: Ok(Some(self.group_to_json(key, setting, &inputs))), inputs };
        }
        let value = self.entry(key).map_or(key.shipped, |entry| entry.value.as_str());
        let inputs = RefCell::new(if self.is_superseded(key) { Vec::new() } else { inputs });
        let lookup = |name: &str| {
            inputs.borrow_mut().extend(self.entry_by_name(name));
            self.effective_value(name)
        };
        let text = convert::to_setting(key, setting, format, value, &lookup);
        Conversion { text, inputs: inputs.into_inner() }
    }

    /// Whether Milvus ignores this key in favor of another key.
    pub(super) fn is_superseded(&self, key: &KeySpec) -> bool {
        diskann::is_superseded(key, &|name| self.effective_value(name))
    }

    /// Returns the configured value of a key, or else its shipped default.
    fn effective_value(&self, name: &str) -> String {
        let value = self.entry_by_name(name).map(|entry| entry.value.as_str());
        match find(name) {
            Some(spec) => convert::canonical(spec, value.unwrap_or(spec.shipped)).to_owned(),
            None => value.unwrap_or_default().to_owned(),
        }
    }

    /// Returns the effective entry of a plain key, or all entries of a `.*` group.
    fn entries_for(&self, key: &KeySpec) -> Vec<&Entry> {
        let Some(prefix) = group_prefix(key).map(normalize) else { return self.entry(key).into_iter().collect() };
        let matching = self.entries.iter().filter(|(name, _)| name.starts_with(&prefix));
        let members = matching.filter(|(name, _)| find(name).is_some_and(|spec| spec.name == key.name));
        members.map(|(_, entry)| entry).filter(|entry| !entry.value.is_empty()).collect()
    }

    /// Returns a group's entries as a JSON object, on top of the setting's default, which mirrors the shipped file.
    fn group_to_json(&self, key: &KeySpec, setting: &str, members: &[&Entry]) -> String {
        let shipped = default_value(setting).as_object().filter(|_| !self.replaces_shipped);
        let mut mapping = shipped.cloned().unwrap_or_default();
        for entry in members {
            mapping.insert(member_name(key, entry), Value::from(entry.value.as_str()));
        }
        Value::Object(mapping).to_string()
    }
}

/// Returns an entry's name without its group prefix.
pub(super) fn member_name(group: &KeySpec, entry: &Entry) -> String {
    let suffix = entry.name.get(group_prefix(group).map_or(0, str::len)..).unwrap_or_default();
    if entry.name.starts_with(KNOWHERE_PREFIX) { suffix.to_owned() } else { suffix.to_lowercase() }
}

/// Returns the key's name as the table spells it.
pub(super) fn canonical_name(key: &KeySpec, entry: &Entry) -> String {
    let mut names = key.fallbacks.iter().copied().chain([key.name]);
    names.find(|name| normalize(name) == normalize(&entry.name)).unwrap_or(&entry.name).to_owned()
}

/// Quotes a value for a message, or redacts it if it may be a secret, such as an address with a password.
pub(super) fn quote_value(entry: &Entry) -> String {
    if is_secret_setting(&entry.name, &entry.value) {
        return "(secret)".to_owned();
    }
    format!("{:?}", entry.value)
}

pub(super) fn key_problem(key: &KeySpec, entry: &Entry, reason: &str) -> ConfigProblem {
    ConfigProblem {
        key: canonical_name(key, entry),
        reason: format!("{} from {}: {reason}", quote_value(entry), entry.source),
    }
}
