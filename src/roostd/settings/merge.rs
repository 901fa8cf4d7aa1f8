//! Overlays the cluster's stored settings on a node's local configuration. The etcd API can write arbitrary values, so
//! an invalid value is skipped and reported while the others still apply.

use std::collections::BTreeMap;

use roost_config::milvus_keys::normalize;
use roost_config::{
    Config, ConfigError, ConfigOverrides, ConfigProblem, ConfigSources, RawSetting, ResolvedConfig, SettingScope,
    ValueOrigin,
};
use roost_state_machine::pb::settings::Ignored;
use roost_state_machine::state::cluster::settings::StoredSetting;
use roost_streamingcoord::Extensions;

/// Milvus' `mq.type`. The leader writes and tracks this key itself, separately from the settings.
pub const WAL_KIND_KEY: &str = "mqtype";

/// A node's local configuration: its files, environment and flags, and the policies built into its binary.
#[derive(Clone)]
pub struct BaseConfig {
    pub sources: ConfigSources,
    pub extensions: Extensions,
}

/// The configuration with which a node would start now.
#[derive(Default)]
pub struct MergedConfig {
    pub config: Config,
    pub origins: BTreeMap<String, ValueOrigin>,
    pub warnings: Vec<ConfigProblem>,
    pub ignored: Vec<Ignored>,
}

/// A stored value and the Roost settings that it translates to.
struct Candidate<'v> {
    value: &'v StoredSetting,
    translated: Vec<RawSetting>,
}

/// The candidates that are valid together, and the resulting configuration.
struct Accepted<'c> {
    candidates: Vec<&'c Candidate<'c>>,
    resolved: ResolvedConfig,
}

impl MergedConfig {
    fn new(resolved: ResolvedConfig, ignored: Vec<Ignored>) -> Self {
        MergedConfig { config: resolved.config, origins: resolved.origins, warnings: resolved.warnings, ignored }
    }
}

impl BaseConfig {
    /// Resolves and validates the configuration, including the index and policy checks that only the server can run.
    pub fn resolve(&self, overrides: &ConfigOverrides) -> Result<ResolvedConfig, ConfigError> {
        let resolved = self.sources.resolve(overrides)?;
        let mut problems = roost_datacoord::index_problems(&resolved.config.index);
        problems.extend(self.extensions.problem(&resolved.config.streaming));
        if problems.is_empty() { Ok(resolved) } else { Err(ConfigError::Invalid { problems }) }
    }

    /// Fails only if the node's own configuration is invalid.
    pub fn merge(&self, values: &[StoredSetting]) -> Result<MergedConfig, ConfigError> {
        let local = self.resolve(&ConfigOverrides::default())?;
        let usable = values.iter().filter(|value| !(value.is_milvus && normalize(&value.name) == WAL_KIND_KEY));
        let mut candidates: Vec<Candidate<'_>> =
            usable.map(|value| Candidate { value, translated: self.translate(value) }).collect();
        if candidates.is_empty() {
            return Ok(MergedConfig::new(local, Vec::new()));
        }
        let settings = local.config.settings();
        candidates.retain(|candidate| !self.is_redundant(candidate, &settings));
        let all: Vec<&Candidate<'_>> = candidates.iter().collect();
        let mut accepted = Accepted { candidates: Vec::new(), resolved: local };
        let ignored = if self.try_accept(&mut accepted, &all).is_ok() {
            Vec::new()
        } else {
            self.accept_valid(&mut accepted, all)
        };
        Ok(MergedConfig::new(accepted.resolved, ignored))
    }

    /// Returns the Roost settings that this value alone translates to.
    pub fn translate(&self, value: &StoredSetting) -> Vec<RawSetting> {
        if !value.is_milvus {
            return vec![RawSetting {
                key: value.name.clone(),
                text: value.text.clone(),
                origin: ValueOrigin::Cluster,
            }];
        }
        self.sources.milvus().translate_overrides(&BTreeMap::from([(value.name.clone(), value.text.clone())])).values
    }

    /// Whether a Milvus key only repeats the configured value of a node-local setting, and so can be skipped silently.
    fn is_redundant(&self, candidate: &Candidate<'_>, settings: &BTreeMap<String, String>) -> bool {
        let Candidate { value, translated } = candidate;
        let in_milvus_files = self.sources.milvus().value(&value.name).is_some_and(|(text, _)| text == value.text);
        let is_repeated =
            |translated: &RawSetting| in_milvus_files || settings.get(&translated.key) == Some(&translated.text);
        value.is_milvus
            && !translated.is_empty()
            && translated.iter().all(|translated| is_node_local(&translated.key) && is_repeated(translated))
    }

    /// Accepts as many candidates as possible, oldest first, and returns the others.
    fn accept_valid<'c>(&self, accepted: &mut Accepted<'c>, mut pending: Vec<&'c Candidate<'c>>) -> Vec<Ignored> {
        loop {
            let mut rejected = Vec::new();
            let mut ignored = Vec::new();
            // Values that were written together may be valid only together.
            for group in pending.chunk_by(|a, b| a.value.revisions.0 == b.value.revisions.0) {
                if group.len() > 1 && self.try_accept(accepted, group).is_ok() {
                    continue;
                }
                for candidate in group {
                    if let Err(reason) = self.try_accept(accepted, &[*candidate]) {
                        rejected.push(*candidate);
                        ignored.push(Ignored { key: label(candidate.value), reason });
                    }
                }
            }
            // A later value may have made an earlier one valid.
            if rejected.len() == pending.len() {
                return ignored;
            }
            pending = rejected;
        }
    }

    /// Accepts all of `batch` or none of it.
    fn try_accept<'c>(&self, accepted: &mut Accepted<'c>, batch: &[&'c Candidate<'c>]) -> Result<(), String> {
        let mut candidates = [accepted.candidates.as_slice(), batch].concat();
        candidates.sort_by_key(|candidate| candidate.value.revisions);
        let overrides = overrides(&candidates);
        let translated = self.sources.milvus().translate_overrides(&overrides.milvus);
        let mut keys = translated.values.iter().map(|setting| &setting.key).chain(overrides.roost.keys());
        if let Some(key) = keys.find(|key| is_node_local(key)) {
            return Err(node_local_error(key));
        }
        accepted.resolved = self.resolve(&overrides).map_err(|error| format_error(&error))?;
        accepted.candidates = candidates;
        Ok(())
    }
}

/// If two candidates set the same setting, the later one wins.
fn overrides(candidates: &[&Candidate<'_>]) -> ConfigOverrides {
    let mut overrides = ConfigOverrides::default();
    for Candidate { value, translated } in candidates {
        if value.is_milvus {
            let name = normalize(&value.name);
            overrides.milvus.retain(|spelling, _| normalize(spelling) != name);
            overrides.milvus.insert(value.name.clone(), value.text.clone());
            overrides.roost.retain(|key, _| translated.iter().all(|translated| translated.key != *key));
        } else {
            overrides.roost.insert(value.name.clone(), value.text.clone());
        }
    }
    overrides
}

pub fn is_node_local(key: &str) -> bool {
    SettingScope::for_key(key) == Some(SettingScope::Node)
}

pub fn node_local_error(key: &str) -> String {
    format!("{key} can be set only in a node's own configuration, and needs a restart")
}

/// Returns the name under which operators see a stored value.
pub fn label(value: &StoredSetting) -> String {
    if value.is_milvus { format!("config/{}", value.name) } else { value.name.clone() }
}

pub fn format_error(error: &ConfigError) -> String {
    match error {
        ConfigError::Invalid { problems } => {
            problems.iter().map(ConfigProblem::to_string).collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    }
}
