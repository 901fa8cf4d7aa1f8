//! Turns a request to change settings into a command, and validates the configuration that would result.

use std::collections::BTreeSet;

use roost_config::milvus_keys::{self, KeyEffect, MilvusConfig, normalize};
use roost_config::{Config, ConfigProblem, is_within};
use roost_state_machine::pb::settings::{Change, ChangeSettingsRequest, Ignored};
use roost_state_machine::state::cluster::settings::{ChangeSettings, MAX_CHANGES, StoredSetting, StoredSettings};

use super::merge::{BaseConfig, WAL_KIND_KEY, format_error, is_node_local, label, node_local_error};

/// The revisions given to a proposed value, so that it sorts after all stored values.
const LATEST: (i64, u64) = (i64::MAX, u64::MAX);

/// A validated settings change.
pub struct SettingsPlan {
    /// `command.own` holds the changes to Roost's settings, and `command.milvus` those to Milvus' keys.
    pub command: ChangeSettings,
    /// The affected Roost settings and the labels of the affected Milvus keys.
    pub keys: BTreeSet<String>,
    pub warnings: Vec<String>,
}

/// The state against which a change is validated.
pub struct SettingsPlanner<'a> {
    pub base: &'a BaseConfig,
    pub stored: &'a StoredSettings,
    /// The stored values that are already being ignored.
    pub ignored: &'a [Ignored],
    pub root: &'a str,
}

impl SettingsPlanner<'_> {
    pub fn plan(&self, request: &ChangeSettingsRequest) -> Result<SettingsPlan, String> {
        if !(1..=MAX_CHANGES).contains(&request.changes.len()) {
            return Err(format!("name 1 to {MAX_CHANGES} settings"));
        }
        let revision = self.stored.revision;
        let command = ChangeSettings { revision, root: self.root.to_owned(), own: Vec::new(), milvus: Vec::new() };
        let mut plan = SettingsPlan { command, keys: BTreeSet::new(), warnings: Vec::new() };
        let roost_keys: Vec<String> = Config::default().settings().into_keys().collect();
        let mut seen = BTreeSet::new();
        for change in &request.changes {
            let is_milvus = request.milvus_names || self.is_milvus(change, &roost_keys)?;
            if !seen.insert((is_milvus, normalize(&change.key))) {
                return Err(format!("{} is named twice", change.key));
            }
            if is_milvus {
                self.add_milvus(&mut plan, change)?;
            } else {
                plan.keys.insert(change.key.clone());
                plan.command.own.push((change.key.clone(), change.value.clone()));
            }
        }
        let warnings = self.validate(&plan.command)?;
        let relevant = warnings.iter().filter(|warning| plan.keys.contains(&warning.key));
        plan.warnings.extend(relevant.map(ConfigProblem::to_string));
        Ok(plan)
    }

    /// Whether the change refers to a Milvus key. If both Roost and Milvus have the name, Roost's setting wins.
    fn is_milvus(&self, Change { key, value }: &Change, roost_keys: &[String]) -> Result<bool, String> {
        let is_stored = self.stored.values.iter().any(|stored| !stored.is_milvus && stored.name == *key);
        if roost_keys.contains(key) || is_stored {
            return Ok(false);
        }
        let is_removal = value.is_none() && self.spellings(key).next().is_some();
        if is_removal || normalize(key) == WAL_KIND_KEY || milvus_keys::find(key).is_some() {
            return Ok(true);
        }
        if let Some(example) = roost_keys.iter().find(|name| is_within(name, key)) {
            return Err(format!("{key} is a group of settings: name one, such as {example}"));
        }
        Err(format!("{key} is no setting of Roost, and no known key of Milvus; --milvus sets it for the nodes anyway"))
    }

    /// Returns the stored Milvus values whose keys normalize to the same name as `key`.
    fn spellings(&self, key: &str) -> impl Iterator<Item = &StoredSetting> {
        let name = normalize(key);
        self.stored.values.iter().filter(move |value| value.is_milvus && normalize(&value.name) == name)
    }

    fn add_milvus(&self, plan: &mut SettingsPlan, Change { key, value }: &Change) -> Result<(), String> {
        if normalize(key) == WAL_KIND_KEY {
            return Err(format!("{key}: the WAL is changed only by `roostctl wal change`"));
        }
        let spec = milvus_keys::find(key);
        // Milvus looks up the keys of a parameter group by their exact spelling, so do not normalize those.
        let name = if spec.is_some_and(|spec| spec.name.ends_with('*')) { key.clone() } else { normalize(key) };
        for old in self.spellings(key) {
            plan.keys.extend(self.base.translate(old).into_iter().map(|setting| setting.key));
            if value.is_none() || old.name != name {
                plan.command.milvus.push((old.name.clone(), None));
            }
        }
        let Some(text) = value.clone() else { return Ok(()) };
        let new = StoredSetting { name, text, is_milvus: true, revisions: LATEST };
        plan.keys.extend(self.base.translate(&new).into_iter().map(|setting| setting.key));
        plan.keys.insert(label(&new));
        if let Some(KeyEffect::Unused(reason)) = spec.map(|spec| spec.effect) {
            plan.warnings.push(format!("{key} has no effect on Roost: {reason}"));
        }
        plan.warnings.extend(MilvusConfig::lint_override(key, &new.text).as_ref().map(ConfigProblem::to_string));
        plan.command.milvus.push((new.name, Some(new.text)));
        Ok(())
    }

    /// Fails if a new value is invalid or would invalidate an active one. Returns the resulting warnings.
    fn validate(&self, command: &ChangeSettings) -> Result<Vec<ConfigProblem>, String> {
        let mut values = self.stored.values.clone();
        let mut written = Vec::new();
        for (is_milvus, changes) in [(true, &command.milvus), (false, &command.own)] {
            for (name, text) in changes {
                values.retain(|value| value.is_milvus != is_milvus || value.name != *name);
                written.extend(text.clone().map(|text| StoredSetting {
                    name: name.clone(),
                    text,
                    is_milvus,
                    revisions: LATEST,
                }));
            }
        }
        self.check_settable(&written)?;
        let labels: Vec<String> = written.iter().map(label).collect();
        values.extend(written);
        let merged = self.base.merge(&values).map_err(|error| format_error(&error))?;
        let is_new = |key: &String| labels.contains(key) || self.ignored.iter().all(|old| old.key != *key);
        let Some(Ignored { key, reason }) = merged.ignored.into_iter().find(|ignored| is_new(&ignored.key)) else {
            return Ok(merged.warnings);
        };
        Err(if reason.starts_with(&key) { reason } else { format!("{key}: {reason}") })
    }

    fn check_settable(&self, written: &[StoredSetting]) -> Result<(), String> {
        for value in written {
            for setting in self.base.translate(value) {
                if is_node_local(&setting.key) {
                    return Err(node_local_error(&setting.key));
                }
                if value.is_milvus && written.iter().any(|other| !other.is_milvus && other.name == setting.key) {
                    return Err(format!("{} is set twice, also as {}", setting.key, value.name));
                }
            }
        }
        Ok(())
    }
}
