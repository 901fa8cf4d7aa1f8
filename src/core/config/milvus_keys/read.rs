//! Merges Milvus' files and environment variables by Milvus' rules, so that each key has the value that its nodes take.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use super::built_in::{self, BUILT_IN};
use super::files::{self, File, Files};
use super::{BY_NAME, Effect, Key, VERBATIM, find, group_prefix, normalized};
use crate::config::{ConfigError, Problem};

/// A variable may have this before the name of a key.
const PREFIX: &str = "MILVUS_CONF_";

/// What Milvus' files and variables set. By default nothing was read.
#[derive(Clone, Default)]
pub struct MilvusConfig {
    /// By normalized name.
    pub(super) entries: BTreeMap<String, Entry>,
    pub(super) was_read: bool,
    /// The shipped file is not among those of the nodes.
    pub(super) replaces_shipped: bool,
    pub(super) errors: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
}

/// The strongest value of a key.
#[derive(Clone)]
pub(super) struct Entry {
    /// As it was written.
    pub name: String,
    pub value: String,
    pub source: String,
    /// YAML has read the value as a number or a switch, and changed its text.
    pub rewritten: bool,
}

impl Entry {
    pub(super) fn new(name: &str, value: &str, source: String) -> Entry {
        Entry { name: name.to_owned(), value: value.to_owned(), source, rewritten: false }
    }
}

impl fmt::Debug for MilvusConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MilvusConfig").field("keys", &self.entries.len()).finish_non_exhaustive()
    }
}

impl MilvusConfig {
    /// Reads Milvus' folder, one of its files or a ConfigMap, and above them the variables that name its keys.
    pub fn read(path: &Path, environment: &BTreeMap<String, String>) -> Result<MilvusConfig, ConfigError> {
        let Files { files, instead_of_shipped, variables, warnings } = Files::read(path)?;
        let mut config = MilvusConfig { was_read: true, warnings, ..MilvusConfig::default() };
        files.iter().for_each(|file| config.add_file(file));
        if !config.entries.is_empty() && !config.entries.keys().any(|name| find(name).is_some()) {
            return Err(files::refused(path, "it has no key of Milvus, such as minio.address".to_owned()));
        }
        let set = config.add_environment(environment);
        config.miss_variables(&variables, &set);
        if let Some(file) = instead_of_shipped {
            config.add_built_in(&file);
        }
        Ok(config)
    }

    /// Returns the value of a key and its source, or `None` if the key is left as it was shipped.
    pub fn value(&self, name: &str) -> Option<(String, String)> {
        self.named(name).map(|entry| (entry.value.clone(), entry.source.clone()))
    }

    pub(super) fn named(&self, name: &str) -> Option<&Entry> {
        match find(name).filter(|key| group_prefix(key).is_none()) {
            Some(key) => self.entry(key),
            None => self.entries.get(&normalized(name)),
        }
    }

    /// Returns the entry that decides a key. An older name counts while the key has Milvus' built-in value.
    pub(super) fn entry(&self, key: &Key) -> Option<&Entry> {
        let own = self.entries.get(&normalized(key.name));
        if own.map_or(key.shipped, |entry| entry.value.as_str()) != built_in::value(key) {
            return own;
        }
        key.fallbacks.iter().find_map(|name| self.entries.get(&normalized(name))).or(own)
    }

    fn add_file(&mut self, File { source, root }: &File) {
        let flat = root.flat();
        for key in flat.repeated {
            let reason = format!("stands twice in {source}; Milvus ignores the first one with all keys below it");
            self.warnings.push(Problem { key, reason });
        }
        for (name, scalar) in flat.values {
            let entry = Entry { rewritten: scalar.rewritten, ..Entry::new(&name, &scalar.text, source.clone()) };
            let Some(other) = self.entries.insert(normalized(&name), entry) else { continue };
            if other.source == *source && other.value != scalar.text {
                let reason = format!("has two values in {source}, and each process of Milvus takes one by chance");
                let problems = if is_taken(&name) { &mut self.errors } else { &mut self.warnings };
                problems.push(Problem { key: name, reason });
            }
        }
    }

    /// Returns the normalized names of the keys that were set.
    fn add_environment(&mut self, environment: &BTreeMap<String, String>) -> BTreeSet<String> {
        let mut set = BTreeSet::new();
        let mut variables: Vec<(&String, &String)> = environment.iter().collect();
        variables.sort_by_key(|(variable, _)| variable.starts_with(PREFIX));
        for (variable, value) in variables {
            let name = key_of(variable);
            let known = BY_NAME.contains_key(&normalized(name)) || self.entries.contains_key(&normalized(name));
            // Most variables are not meant for Milvus.
            if !(known || variable.starts_with(PREFIX) || name.starts_with(VERBATIM)) {
                continue;
            }
            if is_service_link(variable, value) {
                let reason = "is a link to a service of Kubernetes, which Roost ignores. Milvus takes it for a port: \
                              set enableServiceLinks to false for its pods";
                self.warnings.push(Problem { key: variable.clone(), reason: reason.to_owned() });
                continue;
            }
            let entry = Entry::new(name, value, format!("the variable {variable}"));
            let other = self.entries.insert(normalized(name), entry);
            let is_repeated = !set.insert(normalized(name));
            if let Some(other) = other.filter(|other| is_repeated && other.value != *value) {
                let reason = format!("differs from {}; Roost takes this one, Milvus the one set last", other.source);
                self.warnings.push(Problem { key: variable.clone(), reason });
            }
        }
        set
    }

    /// Warns of the variables that Milvus' containers get, and this process does not.
    fn miss_variables(&mut self, variables: &[String], set: &BTreeSet<String>) {
        for variable in variables.iter().collect::<BTreeSet<_>>() {
            let name = key_of(variable);
            if is_taken(name) && !set.contains(&normalized(name)) {
                let reason = "is set for Milvus' containers in the manifests; give Roost the same variable";
                self.warnings.push(Problem { key: variable.clone(), reason: reason.to_owned() });
            }
        }
    }

    fn add_built_in(&mut self, file: &str) {
        self.replaces_shipped = true;
        let mut missing = Vec::new();
        for &(name, value) in BUILT_IN {
            self.entries.entry(normalized(name)).or_insert_with(|| {
                missing.push(name);
                Entry::new(name, value, "Milvus' built-in defaults".to_owned())
            });
        }
        if !missing.is_empty() {
            let reason = format!(
                "replaces the shipped file and lacks keys whose built-in values differ from the shipped ones: {}. \
                 If the nodes read it above the shipped file, call it user.yaml",
                missing.join(", ")
            );
            self.warnings.push(Problem { key: file.to_owned(), reason });
        }
    }
}

/// Returns the name of the key that a variable sets.
fn key_of(variable: &str) -> &str {
    let name = variable.strip_prefix(PREFIX).unwrap_or(variable);
    match name.split_once('.') {
        Some((first, rest)) if first.eq_ignore_ascii_case("milvus") => rest,
        _ => name,
    }
}

/// Kubernetes sets `MINIO_PORT=tcp://10.0.0.7:9000` for a service named `minio`.
fn is_service_link(variable: &str, value: &str) -> bool {
    variable.ends_with("_PORT") && ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme))
}

fn is_taken(name: &str) -> bool {
    find(name).is_some_and(|key| matches!(key.effect, Effect::Taken { .. }))
}
