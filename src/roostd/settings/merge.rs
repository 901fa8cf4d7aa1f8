//! Puts the cluster's stored values above a node's own configuration. Anything can be written through the etcd API, so
//! a value that cannot be used is left out and named, and the others still count.

use std::collections::BTreeMap;

use roost_core::config::milvus_keys::normalized;
use roost_core::config::{Config, ConfigError, Given, Origin, Overrides, Problem, Resolved, Scope, Sources};
use roost_core::pb::settings::Ignored;
use roost_core::state::settings::Value;
use roost_streamingcoord::Extensions;

/// Milvus' `mq.type`. The leader writes this key itself, and follows it apart from the settings.
pub const LOG_KIND: &str = "mqtype";

/// What a node brings: its files, variables and flags, and its program's policies.
#[derive(Clone)]
pub struct Base {
    pub sources: Sources,
    pub extensions: Extensions,
}

/// The configuration with which a node would start now.
#[derive(Default)]
pub struct Merged {
    pub config: Config,
    pub origins: BTreeMap<String, Origin>,
    pub warnings: Vec<Problem>,
    pub ignored: Vec<Ignored>,
}

/// A stored value with the settings that it gives.
struct Candidate<'v> {
    value: &'v Value,
    given: Vec<Given>,
}

/// The candidates that are valid together, and their result.
struct Accepted<'c> {
    candidates: Vec<&'c Candidate<'c>>,
    resolved: Resolved,
}

impl Merged {
    fn new(resolved: Resolved, ignored: Vec<Ignored>) -> Self {
        Merged { config: resolved.config, origins: resolved.origins, warnings: resolved.warnings, ignored }
    }
}

impl Base {
    /// Returns a configuration that passes all checks, also those that only the server can make.
    pub fn resolve(&self, overrides: &Overrides) -> Result<Resolved, ConfigError> {
        let resolved = self.sources.resolve(overrides)?;
        let mut problems = roost_datacoord::index_problems(&resolved.config.index);
        problems.extend(self.extensions.problem(&resolved.config.streaming));
        if problems.is_empty() { Ok(resolved) } else { Err(ConfigError::Invalid { problems }) }
    }

    /// Fails only if the node's own configuration is invalid.
    pub fn merge(&self, values: &[Value]) -> Result<Merged, ConfigError> {
        let own = self.resolve(&Overrides::default())?;
        let usable = values.iter().filter(|value| !(value.is_milvus && normalized(&value.name) == LOG_KIND));
        let mut candidates: Vec<Candidate<'_>> =
            usable.map(|value| Candidate { value, given: self.given_by(value) }).collect();
        if candidates.is_empty() {
            return Ok(Merged::new(own, Vec::new()));
        }
        let settings = own.config.settings();
        candidates.retain(|candidate| !self.repeats_the_files(candidate, &settings));
        let all: Vec<&Candidate<'_>> = candidates.iter().collect();
        let mut accepted = Accepted { candidates: Vec::new(), resolved: own };
        let ignored = if self.add(&mut accepted, &all).is_ok() { Vec::new() } else { self.sift(&mut accepted, all) };
        Ok(Merged::new(accepted.resolved, ignored))
    }

    /// Returns the settings of Roost that a value gives by itself.
    pub fn given_by(&self, value: &Value) -> Vec<Given> {
        if !value.is_milvus {
            return vec![Given { key: value.name.clone(), text: value.text.clone(), origin: Origin::Cluster }];
        }
        self.sources.milvus().overridden(&BTreeMap::from([(value.name.clone(), value.text.clone())])).given
    }

    /// Whether a key of Milvus says only what the node's files say about a setting that it cannot change.
    fn repeats_the_files(&self, candidate: &Candidate<'_>, settings: &BTreeMap<String, String>) -> bool {
        let Candidate { value, given } = candidate;
        let in_milvus_files = self.sources.milvus().value(&value.name).is_some_and(|(text, _)| text == value.text);
        let is_repeated = |given: &Given| in_milvus_files || settings.get(&given.key) == Some(&given.text);
        value.is_milvus && !given.is_empty() && given.iter().all(|given| is_fixed(&given.key) && is_repeated(given))
    }

    /// Accepts as many candidates as possible, oldest first, and returns the others.
    fn sift<'c>(&self, accepted: &mut Accepted<'c>, mut waiting: Vec<&'c Candidate<'c>>) -> Vec<Ignored> {
        loop {
            let mut refused = Vec::new();
            let mut ignored = Vec::new();
            // Values that were written together may be valid only together.
            for group in waiting.chunk_by(|one, next| one.value.written.0 == next.value.written.0) {
                if group.len() > 1 && self.add(accepted, group).is_ok() {
                    continue;
                }
                for candidate in group {
                    if let Err(reason) = self.add(accepted, &[*candidate]) {
                        refused.push(*candidate);
                        ignored.push(Ignored { key: label(candidate.value), reason });
                    }
                }
            }
            // A later value may have made an earlier one valid.
            if refused.len() == waiting.len() {
                return ignored;
            }
            waiting = refused;
        }
    }

    /// Accepts all of `more` or none.
    fn add<'c>(&self, accepted: &mut Accepted<'c>, more: &[&'c Candidate<'c>]) -> Result<(), String> {
        let mut candidates = [accepted.candidates.as_slice(), more].concat();
        candidates.sort_by_key(|candidate| candidate.value.written);
        let overrides = overrides(&candidates);
        let translated = self.sources.milvus().overridden(&overrides.milvus);
        let mut keys = translated.given.iter().map(|given| &given.key).chain(overrides.own.keys());
        if let Some(key) = keys.find(|key| is_fixed(key)) {
            return Err(fixed(key));
        }
        accepted.resolved = self.resolve(&overrides).map_err(|error| one_line(&error))?;
        accepted.candidates = candidates;
        Ok(())
    }
}

/// Of two values for one setting, the later candidate wins.
fn overrides(candidates: &[&Candidate<'_>]) -> Overrides {
    let mut overrides = Overrides::default();
    for Candidate { value, given } in candidates {
        if value.is_milvus {
            let name = normalized(&value.name);
            overrides.milvus.retain(|spelling, _| normalized(spelling) != name);
            overrides.milvus.insert(value.name.clone(), value.text.clone());
            overrides.own.retain(|key, _| given.iter().all(|given| given.key != *key));
        } else {
            overrides.own.insert(value.name.clone(), value.text.clone());
        }
    }
    overrides
}

/// Whether the cluster cannot set this key.
pub fn is_fixed(key: &str) -> bool {
    Scope::of(key) == Some(Scope::Node)
}

/// Says why the cluster cannot set this key.
pub fn fixed(key: &str) -> String {
    format!("{key} can be set only in a node's own configuration, and needs a restart")
}

/// Returns the name under which operators see a stored value.
pub fn label(value: &Value) -> String {
    if value.is_milvus { format!("config/{}", value.name) } else { value.name.clone() }
}

pub fn one_line(error: &ConfigError) -> String {
    match error {
        ConfigError::Invalid { problems } => problems.iter().map(Problem::to_string).collect::<Vec<_>>().join("; "),
        other => other.to_string(),
    }
}
