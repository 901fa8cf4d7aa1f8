//! Turns an operator's request into a command, and checks the configuration that would result from it.

use std::collections::BTreeSet;

use roost_core::config::milvus_keys::{self, Effect, MilvusConfig, normalized};
use roost_core::config::{Config, Problem, is_within};
use roost_core::pb::settings::{Change, ChangeSettingsRequest, Ignored};
use roost_core::state::settings::{ChangeSettings, MAX_CHANGES, Stored, Value};

use super::merge::{Base, LOG_KIND, fixed, is_fixed, label, one_line};

/// Later than all stored values.
const NOW: (i64, u64) = (i64::MAX, u64::MAX);

/// A change that has passed the checks.
pub struct Plan {
    pub command: ChangeSettings,
    /// The settings of Roost and the labels of Milvus' keys that it concerns.
    pub keys: BTreeSet<String>,
    pub warnings: Vec<String>,
}

/// What a change is checked against.
pub struct Planner<'a> {
    pub base: &'a Base,
    pub stored: &'a Stored,
    /// The stored values that are left out already.
    pub ignored: &'a [Ignored],
    pub root: &'a str,
}

impl Planner<'_> {
    pub fn plan(&self, request: &ChangeSettingsRequest) -> Result<Plan, String> {
        if !(1..=MAX_CHANGES).contains(&request.changes.len()) {
            return Err(format!("name 1 to {MAX_CHANGES} settings"));
        }
        let revision = self.stored.revision;
        let command = ChangeSettings { revision, root: self.root.to_owned(), own: Vec::new(), milvus: Vec::new() };
        let mut plan = Plan { command, keys: BTreeSet::new(), warnings: Vec::new() };
        let own_keys: Vec<String> = Config::default().settings().into_keys().collect();
        let mut named = BTreeSet::new();
        for change in &request.changes {
            let is_milvus = request.milvus_names || self.is_milvus(change, &own_keys)?;
            if !named.insert((is_milvus, normalized(&change.key))) {
                return Err(format!("{} is named twice", change.key));
            }
            if is_milvus {
                self.add_milvus(&mut plan, change)?;
            } else {
                plan.keys.insert(change.key.clone());
                plan.command.own.push((change.key.clone(), change.value.clone()));
            }
        }
        let warnings = self.check(&plan.command)?;
        let concerned = warnings.iter().filter(|warning| plan.keys.contains(&warning.key));
        plan.warnings.extend(concerned.map(Problem::to_string));
        Ok(plan)
    }

    /// A name that both have is Roost's.
    fn is_milvus(&self, Change { key, value }: &Change, own_keys: &[String]) -> Result<bool, String> {
        let is_stored = self.stored.values.iter().any(|stored| !stored.is_milvus && stored.name == *key);
        if own_keys.contains(key) || is_stored {
            return Ok(false);
        }
        let is_removal = value.is_none() && self.spellings(key).next().is_some();
        if is_removal || normalized(key) == LOG_KIND || milvus_keys::find(key).is_some() {
            return Ok(true);
        }
        if let Some(example) = own_keys.iter().find(|own| is_within(own, key)) {
            return Err(format!("{key} is a group of settings: name one, such as {example}"));
        }
        Err(format!("{key} is no setting of Roost, and no known key of Milvus; --milvus sets it for the nodes anyway"))
    }

    /// Returns the stored keys of Milvus that mean this one.
    fn spellings(&self, key: &str) -> impl Iterator<Item = &Value> {
        let name = normalized(key);
        self.stored.values.iter().filter(move |value| value.is_milvus && normalized(&value.name) == name)
    }

    fn add_milvus(&self, plan: &mut Plan, Change { key, value }: &Change) -> Result<(), String> {
        if normalized(key) == LOG_KIND {
            return Err(format!("{key}: the log of a cluster cannot be changed"));
        }
        let row = milvus_keys::find(key);
        // Milvus finds the members of a group by their spelling.
        let name = if row.is_some_and(|row| row.name.ends_with('*')) { key.clone() } else { normalized(key) };
        for old in self.spellings(key) {
            plan.keys.extend(self.base.given_by(old).into_iter().map(|given| given.key));
            if value.is_none() || old.name != name {
                plan.command.milvus.push((old.name.clone(), None));
            }
        }
        let Some(text) = value.clone() else { return Ok(()) };
        let new = Value { name, text, is_milvus: true, written: NOW };
        plan.keys.extend(self.base.given_by(&new).into_iter().map(|given| given.key));
        plan.keys.insert(label(&new));
        if let Some(Effect::Unused(reason)) = row.map(|row| row.effect) {
            plan.warnings.push(format!("{key} has no effect on Roost: {reason}"));
        }
        plan.warnings.extend(MilvusConfig::warning_about(key, &new.text).as_ref().map(Problem::to_string));
        plan.command.milvus.push((new.name, Some(new.text)));
        Ok(())
    }

    /// The new values must be valid, and so must all that are in force now. Returns the warnings about the result.
    fn check(&self, command: &ChangeSettings) -> Result<Vec<Problem>, String> {
        let mut values = self.stored.values.clone();
        let mut written = Vec::new();
        for (is_milvus, changes) in [(true, &command.milvus), (false, &command.own)] {
            for (name, text) in changes {
                values.retain(|value| value.is_milvus != is_milvus || value.name != *name);
                written.extend(text.clone().map(|text| Value { name: name.clone(), text, is_milvus, written: NOW }));
            }
        }
        self.check_settings_of(&written)?;
        let labels: Vec<String> = written.iter().map(label).collect();
        values.extend(written);
        let merged = self.base.merge(&values).map_err(|error| one_line(&error))?;
        let is_new = |key: &String| labels.contains(key) || self.ignored.iter().all(|old| old.key != *key);
        let Some(Ignored { key, reason }) = merged.ignored.into_iter().find(|ignored| is_new(&ignored.key)) else {
            return Ok(merged.warnings);
        };
        Err(if reason.starts_with(&key) { reason } else { format!("{key}: {reason}") })
    }

    fn check_settings_of(&self, written: &[Value]) -> Result<(), String> {
        for value in written {
            for given in self.base.given_by(value) {
                if is_fixed(&given.key) {
                    return Err(fixed(&given.key));
                }
                if value.is_milvus && written.iter().any(|other| !other.is_milvus && other.name == given.key) {
                    return Err(format!("{} is set twice, also as {}", given.key, value.name));
                }
            }
        }
        Ok(())
    }
}
