//! Tells a person what becomes of each key that differs from the shipped file, and which values Milvus may misread.

use super::convert::{self, default_of};
use super::read::Entry;
use super::translate::{OF_THE_CLUSTER, member_name, problem, quoted, spelling};
use super::{Effect, Form, Key, MilvusConfig, all, find, group_prefix, normalized};
use crate::config::Problem;

/// A name with more wrong letters is another name.
const TYPOS_MAX: usize = 2;

/// A key whose value is not the shipped one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    pub name: String,
    /// In quotes, or hidden. An unknown key has none, because it may be a misspelt secret.
    pub value: Option<String>,
    pub source: String,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The key gives this setting of Roost.
    Taken(&'static str),
    ForNodes,
    WithoutEffect(String),
    /// The value is an error.
    Refused,
}

impl MilvusConfig {
    /// Returns the keys that differ from the shipped file, in the order of their names.
    pub fn changed(&self) -> Vec<Changed> {
        let describe = |entry: &Entry| {
            let source = entry.source.clone();
            let Some(key) = find(&entry.name) else {
                let outcome = Outcome::WithoutEffect(unknown(entry)?);
                return Some(Changed { name: entry.name.clone(), value: None, source, outcome });
            };
            let outcome = is_changed(key, entry).then(|| self.outcome(key, entry))?;
            Some(Changed { name: spelling(key, entry), value: Some(quoted(entry)), source, outcome })
        };
        self.entries.values().filter_map(describe).collect()
    }

    /// Returns a warning for each changed key that is unknown, or that Milvus' coordinators would have used.
    pub fn without_effect(&self) -> Vec<Problem> {
        let warn = |entry: &Entry| match find(&entry.name) {
            Some(key @ Key { effect: Effect::Unused(reason), .. }) if is_changed(key, entry) => {
                Some(problem(key, entry, &format!("no effect on Roost: {reason}")))
            }
            Some(_) => None,
            None => unknown_key(entry),
        };
        self.entries.values().filter_map(warn).collect()
    }

    /// Returns the warning about a value that an operator is about to write below `config/`.
    pub fn warning_about(name: &str, value: &str) -> Option<Problem> {
        let entry = &Entry::new(name, value, OF_THE_CLUSTER.to_owned());
        find(name).map_or_else(|| unknown_key(entry), |_| doubt_about(entry))
    }

    /// Returns warnings for values that Milvus reads otherwise than they were probably meant.
    pub(super) fn doubts(&self) -> Vec<Problem> {
        self.entries.values().filter_map(doubt_about).chain(self.ignored_port()).collect()
    }

    fn ignored_port(&self) -> Option<Problem> {
        let key = find("minio.port")?;
        let port = self.entry(key).filter(|port| is_changed(key, port))?;
        let address = find("minio.address")?;
        let (_, used) = self.entry(address).map_or(address.shipped, |entry| entry.value.as_str()).rsplit_once(':')?;
        (used != port.value).then(|| problem(key, port, "Milvus ignores it, because minio.address has a port"))
    }

    fn outcome(&self, key: &Key, entry: &Entry) -> Outcome {
        let is_older_name = group_prefix(key).is_none() && normalized(&entry.name) != normalized(key.name);
        let decides = self.entry(key).is_some_and(|deciding| deciding.name == entry.name);
        match key.effect {
            Effect::ForNodes => Outcome::ForNodes,
            Effect::Unused(reason) => Outcome::WithoutEffect(reason.to_owned()),
            _ if is_older_name && !decides => Outcome::WithoutEffect(format!("Milvus prefers {}", key.name)),
            _ if self.is_replaced(key) => Outcome::WithoutEffect("Milvus prefers autoIndex.params.extra".to_owned()),
            Effect::Refused(_) => Outcome::Refused,
            Effect::Taken { setting, form } => match self.compute(key, setting, form).text {
                Ok(Some(_)) => Outcome::Taken(setting),
                Ok(None) => Outcome::WithoutEffect(format!("with these values it does not decide {setting}")),
                Err(_) => Outcome::Refused,
            },
        }
    }
}

fn is_changed(key: &Key, entry: &Entry) -> bool {
    match key.effect {
        Effect::Taken { setting, .. } if group_prefix(key).is_some() => {
            let shipped = default_of(setting).get(member_name(key, entry));
            !convert::equal(shipped.and_then(|value| value.as_str()).unwrap_or_default(), &entry.value)
        }
        _ => !convert::is_shipped(key, &entry.value),
    }
}

fn doubt_about(entry: &Entry) -> Option<Problem> {
    let key = find(&entry.name).filter(|key| group_prefix(key).is_none() && is_changed(key, entry))?;
    Some(problem(key, entry, doubt(key, entry)?))
}

fn doubt(key: &Key, entry: &Entry) -> Option<&'static str> {
    let is_number = convert::number(key.shipped).is_some();
    let is_text = !is_number && !matches!(key.shipped, "true" | "false");
    match key.effect {
        Effect::Unused(_) | Effect::Refused(_) => None,
        _ if entry.rewritten && is_text => {
            Some("YAML has read it as a number or a switch, and changed it; put it in quotes to keep it as written")
        }
        _ if entry.value.is_empty() && key.shipped == "true" => Some("Milvus reads an empty switch as false"),
        _ if entry.value.is_empty() && key.name == "minio.address" => {
            Some("Milvus reads it as no address, but Roost keeps its default")
        }
        Effect::ForNodes => convert::doubt(key, &entry.value),
        Effect::Taken { .. } if key.name == convert::LENIENT_SWITCH => convert::doubt(key, &entry.value),
        Effect::Taken { form: Form::Computed(_), .. } => None,
        Effect::Taken { .. } if entry.value.is_empty() && is_number => {
            Some("Milvus reads an empty number as 0, but Roost keeps its default")
        }
        Effect::Taken { .. } => None,
    }
}

fn unknown_key(entry: &Entry) -> Option<Problem> {
    Some(Problem { key: entry.name.clone(), reason: format!("from {}: {}", entry.source, unknown(entry)?) })
}

/// Describes a key that is not in the table. An empty one is a section whose keys are commented out.
fn unknown(entry: &Entry) -> Option<String> {
    if entry.value.is_empty() {
        return None;
    }
    let hint = similar(&entry.name).map(|name| format!("; did you mean {name}?"));
    Some(format!("Milvus has no such key{}", hint.unwrap_or_default()))
}

/// Returns a key with almost this name, or else the only one that has its end, as after a wrong indentation.
fn similar(name: &str) -> Option<&'static str> {
    let wanted = normalized(name);
    let names = all().map(|key| (key.name, normalized(key.name)));
    let near = names.filter(|(_, known)| known.len().abs_diff(wanted.len()) <= TYPOS_MAX);
    let closest = near.map(|(name, known)| (strsim::levenshtein(&wanted, &known), name)).min();
    if let Some((_, name)) = closest.filter(|(typos, _)| *typos <= TYPOS_MAX) {
        return Some(name);
    }
    let last = |name: &str| normalized(name.rsplit('.').next().unwrap_or_default());
    let end = last(name);
    let mut alike = all().map(|key| key.name).filter(|known| last(known) == end);
    alike.next().filter(|_| alike.next().is_none())
}
