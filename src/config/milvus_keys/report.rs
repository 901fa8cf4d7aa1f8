//! Reports how Roost treats each Milvus key that has a non-default value, and warns about values Milvus may misread.

use super::convert::{self, default_value};
use super::read::Entry;
use super::translate::{CLUSTER_SOURCE, canonical_name, key_problem, member_name, quote_value};
use super::{Format, KeyEffect, KeySpec, MilvusConfig, all, find, group_prefix, normalize};
use crate::ConfigProblem;
use crate::hints::printable_name;

/// Maximum edit distance for a "did you mean" hint.
const TYPOS_MAX: usize = 2;
/// A key of this section that Roost does not follow may leave open what the operator has closed.
pub(super) const SECURITY_SECTION: &str = "common.security";

/// A Milvus key whose value differs from the shipped milvus.yaml.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKey {
    pub name: String,
    /// The quoted or redacted value. `None` for an unknown key, which may be the misspelt key of a secret.
    pub value: Option<String>,
    pub source: String,
    pub outcome: KeyOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    /// The key maps to this Roost setting.
    Mapped(&'static str),
    ForNodes,
    NoEffect(String),
    /// The value is invalid or unsupported.
    Refused,
}

impl MilvusConfig {
    /// Returns the keys that differ from the shipped file, in the order of their names.
    pub fn changed_keys(&self) -> Vec<ChangedKey> {
        let describe = |entry: &Entry| {
            let source = entry.source.clone();
            let Some(key) = find(&entry.name) else {
                let reason = describe_unknown(entry)?;
                let outcome = if concerns_security(entry) { KeyOutcome::Refused } else { KeyOutcome::NoEffect(reason) };
                return Some(ChangedKey { name: printable_name(&entry.name).to_owned(), value: None, source, outcome });
            };
            let outcome = is_changed(key, entry).then(|| self.outcome(key, entry))?;
            Some(ChangedKey { name: canonical_name(key, entry), value: Some(quote_value(entry)), source, outcome })
        };
        self.entries.values().filter_map(describe).collect()
    }

    /// Returns a warning for each changed key that is unknown, or that Milvus' coordinators would have used.
    pub fn no_effect_warnings(&self) -> Vec<ConfigProblem> {
        let warn = |entry: &Entry| match find(&entry.name) {
            Some(key @ KeySpec { effect: KeyEffect::Unused(reason), .. }) if is_changed(key, entry) => {
                Some(key_problem(key, entry, &format!("no effect on Roost: {reason}")))
            }
            None if !concerns_security(entry) => unknown_key(entry),
            _ => None,
        };
        self.entries.values().filter_map(warn).collect()
    }

    /// Returns an error for each unknown key that may be meant to protect the cluster.
    pub(super) fn unknown_security_keys(&self) -> impl Iterator<Item = ConfigProblem> {
        let entries = self.entries.values().filter(|entry| concerns_security(entry) && find(&entry.name).is_none());
        entries.filter_map(unknown_key).map(|ConfigProblem { key, reason }| ConfigProblem {
            key,
            reason: format!("refused, because it may be meant to protect the cluster; {reason}"),
        })
    }

    /// Returns a warning, if any, about a value that an operator is about to write under the `config/` prefix.
    pub fn lint_override(name: &str, value: &str) -> Option<ConfigProblem> {
        let entry = &Entry::new(name, value, CLUSTER_SOURCE.to_owned());
        find(name).map_or_else(|| unknown_key(entry), |_| lint_entry(entry))
    }

    /// Returns warnings for values that Milvus probably does not interpret as the user intended.
    pub(super) fn lint(&self) -> Vec<ConfigProblem> {
        self.entries.values().filter_map(lint_entry).chain(self.ignored_port()).collect()
    }

    fn ignored_port(&self) -> Option<ConfigProblem> {
        let key = find("minio.port")?;
        let port = self.entry(key).filter(|port| is_changed(key, port))?;
        let address = find("minio.address")?;
        let (_, actual) = self.entry(address).map_or(address.shipped, |entry| entry.value.as_str()).rsplit_once(':')?;
        (actual != port.value).then(|| key_problem(key, port, "Milvus ignores it, because minio.address has a port"))
    }

    fn outcome(&self, key: &KeySpec, entry: &Entry) -> KeyOutcome {
        let is_fallback = group_prefix(key).is_none() && normalize(&entry.name) != normalize(key.name);
        let is_effective = self.entry(key).is_some_and(|winner| winner.name == entry.name);
        match key.effect {
            KeyEffect::ForNodes => KeyOutcome::ForNodes,
            KeyEffect::Unused(reason) => KeyOutcome::NoEffect(reason.to_owned()),
            _ if is_fallback && !is_effective => KeyOutcome::NoEffect(format!("Milvus prefers {}", key.name)),
            _ if self.is_superseded(key) => KeyOutcome::NoEffect("Milvus prefers autoIndex.params.extra".to_owned()),
            KeyEffect::Refused(_) => KeyOutcome::Refused,
            KeyEffect::Mapped { setting, format } => match self.compute(key, setting, format).text {
                Ok(Some(_)) => KeyOutcome::Mapped(setting),
                Ok(None) => KeyOutcome::NoEffect(format!("with these values it does not decide {setting}")),
                Err(_) => KeyOutcome::Refused,
            },
        }
    }
}

fn is_changed(key: &KeySpec, entry: &Entry) -> bool {
    match key.effect {
        KeyEffect::Mapped { setting, .. } if group_prefix(key).is_some() => {
            let shipped = default_value(setting).get(member_name(key, entry));
            !convert::is_equivalent(shipped.and_then(|value| value.as_str()).unwrap_or_default(), &entry.value)
        }
        _ => !convert::is_shipped(key, &entry.value),
    }
}

fn lint_entry(entry: &Entry) -> Option<ConfigProblem> {
    let key = find(&entry.name).filter(|key| group_prefix(key).is_none() && is_changed(key, entry))?;
    Some(key_problem(key, entry, lint_reason(key, entry)?))
}

fn lint_reason(key: &KeySpec, entry: &Entry) -> Option<&'static str> {
    let is_number = convert::parse_f64(key.shipped).is_some();
    let is_string = !is_number && !matches!(key.shipped, "true" | "false");
    match key.effect {
        KeyEffect::Unused(_) | KeyEffect::Refused(_) => None,
        _ if entry.rewritten && is_string => {
            Some("YAML has read it as a number or a switch, and changed it; put it in quotes to keep it as written")
        }
        _ if entry.value.is_empty() && key.shipped == "true" => Some("Milvus reads an empty switch as false"),
        _ if entry.value.is_empty() && key.name == "minio.address" => {
            Some("Milvus reads it as no address, but Roost keeps its default")
        }
        KeyEffect::ForNodes => convert::lint_type(key, &entry.value),
        KeyEffect::Mapped { .. } if key.name == convert::LENIENT_BOOL_KEY => convert::lint_type(key, &entry.value),
        KeyEffect::Mapped { format: Format::Custom(_), .. } => None,
        KeyEffect::Mapped { .. } if entry.value.is_empty() && is_number => {
            Some("Milvus reads an empty number as 0, but Roost keeps its default")
        }
        KeyEffect::Mapped { .. } => None,
    }
}

fn unknown_key(entry: &Entry) -> Option<ConfigProblem> {
    Some(ConfigProblem {
        key: printable_name(&entry.name).to_owned(),
        reason: format!("from {}: {}", entry.source, describe_unknown(entry)?),
    })
}

/// Whether the key is below [`SECURITY_SECTION`], or stands in the place of that section.
fn concerns_security(entry: &Entry) -> bool {
    normalize(&entry.name).starts_with(&normalize(SECURITY_SECTION))
        || entry.name == "common" && entry.value.starts_with("security")
}

/// Describes a key that is not in the table. Skips empty values: those are sections whose keys are commented out.
fn describe_unknown(entry: &Entry) -> Option<String> {
    // After a bad colon, YAML reads a line as the text of its section. In `{...}` it reads one key without a value.
    let has_colon = |text: &str| text.contains([':', '：']);
    let is_section = || all().any(|key| key.name.strip_prefix(&entry.name).is_some_and(|rest| rest.starts_with('.')));
    if has_colon(&entry.name) || has_colon(&entry.value) && is_section() {
        return Some("Milvus ignores a key here; a plain colon and a plain space must follow its name".to_owned());
    }
    if entry.value.is_empty() {
        return None;
    }
    let hint = closest_key(&entry.name).map(|name| format!("; did you mean {name}?"));
    Some(format!("the key is unknown to Roost{}", hint.unwrap_or_default()))
}

/// Returns a key with a similar name, or else the only key with the same last component (wrong indentation).
fn closest_key(name: &str) -> Option<&'static str> {
    let target = normalize(name);
    let names = all().map(|key| (key.name, normalize(key.name)));
    let candidates = names.filter(|(_, other)| other.len().abs_diff(target.len()) <= TYPOS_MAX);
    let closest = candidates.map(|(name, other)| (strsim::levenshtein(&target, &other), name)).min();
    if let Some((_, name)) = closest.filter(|(typos, _)| *typos <= TYPOS_MAX) {
        return Some(name);
    }
    let leaf_name = |name: &str| normalize(name.rsplit('.').next().unwrap_or_default());
    let leaf = leaf_name(name);
    let mut matches = all().map(|key| key.name).filter(|other| leaf_name(other) == leaf);
    matches.next().filter(|_| matches.next().is_none())
}
