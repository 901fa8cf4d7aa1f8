//! Merges Milvus' files and environment variables by Milvus' rules, so that Roost sees the same values as Milvus nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use super::built_in::{self, BUILT_IN};
use super::files::{self, ConfigFile, ConfigFiles};
use super::report::SECURITY_SECTION;
use super::{BY_NAME, KNOWHERE_PREFIX, KeyEffect, KeySpec, find, group_prefix, normalize};
use crate::{ConfigError, ConfigProblem};

/// The optional prefix of Milvus' environment variables.
const ENV_PREFIX: &str = "MILVUS_CONF_";

/// The values set by Milvus' configuration files and environment variables. The default is empty.
#[derive(Clone, Default)]
pub struct MilvusConfig {
    /// Keyed by normalized name.
    pub(super) entries: BTreeMap<String, Entry>,
    pub(super) is_loaded: bool,
    /// Whether a custom milvus.yaml replaces the one that Milvus ships.
    pub(super) replaces_shipped: bool,
    pub(super) errors: Vec<ConfigProblem>,
    pub(super) warnings: Vec<ConfigProblem>,
}

/// The highest-precedence value of a key.
#[derive(Clone)]
pub(super) struct Entry {
    /// The key as spelled in its source.
    pub name: String,
    pub value: String,
    pub source: String,
    /// Whether YAML parsed the value as a number or a boolean and thereby changed its spelling.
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
    /// Reads a Milvus configuration directory, file or ConfigMap, then overlays the environment variables.
    pub fn read(path: &Path, environment: &BTreeMap<String, String>) -> Result<MilvusConfig, ConfigError> {
        let ConfigFiles { files, custom_base, variables, warnings } = ConfigFiles::read(path)?;
        let mut config = MilvusConfig { is_loaded: true, warnings, ..MilvusConfig::default() };
        for file in files.iter() {
            config.add_file(file);
        }
        if !config.entries.is_empty() && !config.entries.keys().any(|name| find(name).is_some()) {
            return Err(files::file_error(path, "it has no key of Milvus, such as minio.address".to_owned()));
        }
        let env_keys = config.add_environment(environment);
        config.warn_missing_env(&variables, &env_keys);
        if let Some(file) = custom_base {
            config.add_built_in(&file);
        }
        Ok(config)
    }

    /// Returns the value of a key and its source, or `None` if no file or variable sets the key.
    pub fn value(&self, name: &str) -> Option<(String, String)> {
        self.entry_by_name(name).map(|entry| (entry.value.clone(), entry.source.clone()))
    }

    pub(super) fn entry_by_name(&self, name: &str) -> Option<&Entry> {
        match find(name).filter(|key| group_prefix(key).is_none()) {
            Some(key) => self.entry(key),
            None => self.entries.get(&normalize(name)),
        }
    }

    /// Returns the effective entry for a key. A legacy name applies only while the key has its compiled-in default.
    pub(super) fn entry(&self, key: &KeySpec) -> Option<&Entry> {
        let primary = self.entries.get(&normalize(key.name));
        if primary.map_or(key.shipped, |entry| entry.value.as_str()) != built_in::value(key) {
            return primary;
        }
        key.fallbacks.iter().find_map(|name| self.entries.get(&normalize(name))).or(primary)
    }

    fn add_file(&mut self, ConfigFile { source, root }: &ConfigFile) {
        let flat = root.flatten();
        for key in flat.duplicates {
            let reason = format!("stands twice in {source}; Milvus ignores the first one with all keys below it");
            self.warnings.push(ConfigProblem { key, reason });
        }
        for (name, scalar) in flat.values {
            let entry = Entry { rewritten: scalar.rewritten, ..Entry::new(&name, &scalar.text, source.clone()) };
            let Some(previous) = self.entries.insert(normalize(&name), entry) else { continue };
            if previous.source == *source && previous.value != scalar.text {
                let reason = format!("has two values in {source}, and each process of Milvus takes one by chance");
                let problems = if is_mapped(&name) { &mut self.errors } else { &mut self.warnings };
                problems.push(ConfigProblem { key: name, reason });
            }
        }
    }

    /// Returns the normalized names of the keys that were set.
    fn add_environment(&mut self, environment: &BTreeMap<String, String>) -> BTreeSet<String> {
        let mut env_keys = BTreeSet::new();
        let mut variables: Vec<(&String, &String)> = environment.iter().collect();
        variables.sort_by_key(|(variable, _)| variable.starts_with(ENV_PREFIX));
        for (variable, value) in variables {
            let name = key_name(variable);
            let normalized = normalize(name);
            let is_known = BY_NAME.contains_key(&normalized)
                || self.entries.contains_key(&normalized)
                || normalized.starts_with(&normalize(SECURITY_SECTION));
            // Most variables are not meant for Milvus.
            if !(is_known || variable.starts_with(ENV_PREFIX) || name.starts_with(KNOWHERE_PREFIX)) {
                continue;
            }
            if is_service_link(variable, value) {
                let reason = "is a link to a service of Kubernetes, which Roost ignores. Milvus takes it for a port: \
                              set enableServiceLinks to false for its pods";
                self.warnings.push(ConfigProblem { key: variable.clone(), reason: reason.to_owned() });
                continue;
            }
            let entry = Entry::new(name, value, format!("the variable {variable}"));
            let previous = self.entries.insert(normalize(name), entry);
            let is_repeated = !env_keys.insert(normalize(name));
            if let Some(previous) = previous.filter(|previous| is_repeated && previous.value != *value) {
                let reason = format!("differs from {}; Roost takes this one, Milvus the one set last", previous.source);
                self.warnings.push(ConfigProblem { key: variable.clone(), reason });
            }
        }
        env_keys
    }

    /// Warns about variables that are set for the Milvus containers but not for this process.
    fn warn_missing_env(&mut self, variables: &[String], env_keys: &BTreeSet<String>) {
        for variable in variables.iter().collect::<BTreeSet<_>>() {
            let name = key_name(variable);
            if is_mapped(name) && !env_keys.contains(&normalize(name)) {
                let reason = "is set for Milvus' containers in the manifests; give Roost the same variable";
                self.warnings.push(ConfigProblem { key: variable.clone(), reason: reason.to_owned() });
            }
        }
    }

    fn add_built_in(&mut self, file: &str) {
        self.replaces_shipped = true;
        let mut missing = Vec::new();
        for &(name, value) in BUILT_IN {
            self.entries.entry(normalize(name)).or_insert_with(|| {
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
            self.warnings.push(ConfigProblem { key: file.to_owned(), reason });
        }
    }
}

/// Returns the name of the key that a variable sets.
fn key_name(variable: &str) -> &str {
    let name = variable.strip_prefix(ENV_PREFIX).unwrap_or(variable);
    match name.split_once('.') {
        Some((first, rest)) if first.eq_ignore_ascii_case("milvus") => rest,
        _ => name,
    }
}

/// Kubernetes sets `MINIO_PORT=tcp://10.0.0.7:9000` for a service named `minio`.
fn is_service_link(variable: &str, value: &str) -> bool {
    variable.ends_with("_PORT") && ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme))
}

fn is_mapped(name: &str) -> bool {
    find(name).is_some_and(|key| matches!(key.effect, KeyEffect::Mapped { .. }))
}
