//! Turns the values of Milvus' keys into Roost's settings, row by row of the table.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::Value;

use super::convert::{self, default_of};
use super::read::Entry;
use super::{Effect, Form, Key, MilvusConfig, VERBATIM, all, diskann, find, group_prefix, normalized};
use crate::config::secrecy::is_secret_setting;
use crate::config::{Given, Origin, Problem};

pub(super) const OF_THE_CLUSTER: &str = "the cluster's config/ keys";
const AS_SHIPPED: &str = "the shipped milvus.yaml";

/// Settings for Roost, and what is wrong with the keys from which they come.
#[derive(Default)]
pub struct Translated {
    pub given: Vec<Given>,
    pub errors: Vec<Problem>,
    pub warnings: Vec<Problem>,
}

/// The value of a row's setting.
pub(super) struct Computed<'a> {
    pub text: Result<Option<String>, String>,
    /// The entries on which it depends, the row's own one first.
    inputs: Vec<&'a Entry>,
}

impl MilvusConfig {
    /// Returns the settings that the files and variables give.
    pub fn settings(&self) -> Translated {
        if !self.was_read {
            return Translated::default();
        }
        let mut translated = self.translate(&MilvusConfig::default(), None);
        translated.errors.extend(self.errors.iter().cloned());
        translated.warnings.extend(self.warnings.iter().cloned());
        translated.warnings.extend(self.doubts());
        translated.warnings.extend(self.without_effect());
        translated
    }

    /// Returns the settings that change with these keys, which Milvus keeps in etcd and which win over all others.
    pub fn overridden(&self, config_keys: &BTreeMap<String, String>) -> Translated {
        if config_keys.is_empty() {
            return Translated::default();
        }
        let mut config = self.clone();
        for (name, value) in config_keys {
            config.entries.insert(normalized(name), Entry::new(name, value, OF_THE_CLUSTER.to_owned()));
        }
        let mut translated = config.translate(self, Some(OF_THE_CLUSTER));
        translated.given.retain(|given| !self.is_unaffected(given));
        // Only in a file does `true` stand for the default: an operator has written this one.
        for given in translated.given.iter_mut().filter(|given| given.key == "quota.enabled" && given.text.is_empty()) {
            given.text = true.to_string();
        }
        translated
    }

    /// Whether the key of another setting left this one as it was. It must not override Roost's own value then.
    fn is_unaffected(&self, given: &Given) -> bool {
        let Origin::Milvus { key: cause, .. } = &given.origin else { return false };
        let mut is_same = false;
        for key in all() {
            match key.effect {
                Effect::Taken { setting, .. } if setting == given.key && key.name == cause => return false,
                Effect::Taken { setting, form } if setting == given.key => {
                    is_same |= self.compute(key, setting, form).text == Ok(Some(given.text.clone()));
                }
                _ => {}
            }
        }
        is_same
    }

    /// With a source, translates only the rows that depend on a value from there. `before` lacks the values that count.
    fn translate(&self, before: &MilvusConfig, source: Option<&str>) -> Translated {
        let counts = |entry: &&Entry| source.is_none_or(|source| entry.source == source);
        let mut translated = Translated::default();
        for key in all() {
            match key.effect {
                Effect::Taken { setting, form } => {
                    let Computed { text, inputs } = self.compute(key, setting, form);
                    let cause = inputs.into_iter().find(counts);
                    let is_set = self.entries_of(key).iter().any(counts);
                    let follows = cause.is_some() && text != before.compute(key, setting, form).text;
                    // An optional setting has another meaning while it is not set.
                    if is_set || follows || source.is_none() && default_of(setting).is_null() {
                        self.take(key, setting, text, cause, &mut translated);
                    }
                }
                Effect::Refused(reason) => {
                    let entries = self.entries_of(key).into_iter().filter(counts);
                    let changed = entries.filter(|entry| !convert::is_shipped(key, &entry.value));
                    let refuse = |entry| problem(key, entry, &format!("refused: {reason}"));
                    translated.errors.extend(changed.map(refuse));
                }
                Effect::ForNodes | Effect::Unused(_) => {}
            }
        }
        translated
    }

    fn take(
        &self,
        key: &Key,
        setting: &str,
        text: Result<Option<String>, String>,
        cause: Option<&Entry>,
        translated: &mut Translated,
    ) {
        let own = self.entry(key);
        let text = match (text, own) {
            (Ok(Some(text)), _) => text,
            (Ok(None), _) => return,
            (Err(reason), Some(own)) => return translated.errors.push(problem(key, own, &reason)),
            (Err(reason), None) => return translated.errors.push(Problem { key: key.name.to_owned(), reason }),
        };
        if cause.is_none() && text.is_empty() {
            return;
        }
        // Of two rows for one setting, a changed one wins.
        if let Some(earlier) = translated.given.iter().position(|given| given.key == setting) {
            if own.is_none_or(|own| convert::is_shipped(key, &own.value)) {
                return;
            }
            translated.given.remove(earlier);
        }
        let name = cause.and_then(|entry| find(&entry.name)).map_or(key.name, |row| row.name);
        let source = cause.map_or(AS_SHIPPED, |entry| entry.source.as_str());
        let origin = Origin::Milvus { key: name.to_owned(), source: source.to_owned() };
        translated.given.push(Given { key: setting.to_owned(), text, origin });
    }

    pub(super) fn compute(&self, key: &Key, setting: &str, form: Form) -> Computed<'_> {
        let inputs = self.entries_of(key);
        if group_prefix(key).is_some() {
            return Computed { text: Ok(Some(self.group(key, setting, &inputs))), inputs };
        }
        let value = self.entry(key).map_or(key.shipped, |entry| entry.value.as_str());
        let inputs = RefCell::new(if self.is_replaced(key) { Vec::new() } else { inputs });
        let other = |name: &str| {
            inputs.borrow_mut().extend(self.named(name));
            self.text_of(name)
        };
        let text = convert::converted(key, setting, form, value, &other);
        Computed { text, inputs: inputs.into_inner() }
    }

    /// Whether Milvus takes the key's setting from another key.
    pub(super) fn is_replaced(&self, key: &Key) -> bool {
        diskann::is_replaced(key, &|name| self.text_of(name))
    }

    /// Returns the value of a key, or else the shipped one.
    fn text_of(&self, name: &str) -> String {
        let value = self.named(name).map(|entry| entry.value.as_str());
        match find(name) {
            Some(row) => convert::canonical(row, value.unwrap_or(row.shipped)).to_owned(),
            None => value.unwrap_or_default().to_owned(),
        }
    }

    /// Returns the entry that decides a key, or all entries of a group.
    fn entries_of(&self, key: &Key) -> Vec<&Entry> {
        let Some(prefix) = group_prefix(key).map(normalized) else { return self.entry(key).into_iter().collect() };
        let below = self.entries.iter().filter(|(name, _)| name.starts_with(&prefix));
        let members = below.filter(|(name, _)| find(name).is_some_and(|row| row.name == key.name));
        members.map(|(_, entry)| entry).filter(|entry| !entry.value.is_empty()).collect()
    }

    /// Returns the keys of a group as a mapping. The default of the setting has those of the shipped file.
    fn group(&self, key: &Key, setting: &str, members: &[&Entry]) -> String {
        let shipped = default_of(setting).as_object().filter(|_| !self.replaces_shipped);
        let mut mapping = shipped.cloned().unwrap_or_default();
        for entry in members {
            mapping.insert(member_name(key, entry), Value::from(entry.value.as_str()));
        }
        Value::Object(mapping).to_string()
    }
}

/// Returns the name of an entry below its group.
pub(super) fn member_name(group: &Key, entry: &Entry) -> String {
    let below = entry.name.get(group_prefix(group).map_or(0, str::len)..).unwrap_or_default();
    if entry.name.starts_with(VERBATIM) { below.to_owned() } else { below.to_lowercase() }
}

/// Returns the key's name as the table spells it.
pub(super) fn spelling(key: &Key, entry: &Entry) -> String {
    let mut names = key.fallbacks.iter().copied().chain([key.name]);
    names.find(|name| normalized(name) == normalized(&entry.name)).unwrap_or(&entry.name).to_owned()
}

/// Returns a value for a message. An address may contain a password.
pub(super) fn quoted(entry: &Entry) -> String {
    if is_secret_setting(&entry.name, &entry.value) {
        return "(secret)".to_owned();
    }
    format!("{:?}", entry.value)
}

pub(super) fn problem(key: &Key, entry: &Entry, reason: &str) -> Problem {
    Problem { key: spelling(key, entry), reason: format!("{} from {}: {reason}", quoted(entry), entry.source) }
}
