//! Merges the values from files, environment variables and flags by key; later layers override earlier ones. Each value
//! is checked when it is added. Problems are collected with their key, cause and source location.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use super::milvus_keys::TranslatedSettings;
use super::reader::{self, KeyKind};
use super::schema::{self, SECRETS};
use super::text::{find_paste_error, read_text};
use super::tree::{Field, Yaml, join_key};
use super::{Config, ConfigError, ConfigProblem, RawSetting, RoostdArgs, ValueOrigin, hints, lint};

/// Keys for which an empty string does not mean "use the default". The string is used or rejected, because an
/// environment variable left empty by mistake must not select another data location or a well-known password.
const EMPTY_IS_EXPLICIT: [&str; 11] = [
    "node.data_dir",
    "cluster.secret",
    "etcd.root_path",
    "limits.name_chars",
    "limits.role_name_chars",
    "object_storage.bucket",
    "object_storage.root_path",
    "object_storage.access_key_id",
    "object_storage.secret_access_key",
    "object_storage.cloud_provider",
    "security.default_root_password",
];

#[derive(Clone, Debug, Default)]
pub(super) struct Layers {
    pub(super) entries: BTreeMap<String, Entry>,
    pub(super) problems: Vec<ConfigProblem>,
    pub(super) warnings: Vec<ConfigProblem>,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// `Yaml::Null` resets the setting to its default.
    pub(super) node: Yaml,
    pub(super) location: Location,
}

#[derive(Clone, Debug)]
pub(super) struct Location {
    pub(super) origin: ValueOrigin,
    line: Option<usize>,
}

impl Location {
    fn problem(&self, key: &str, reason: &str) -> ConfigProblem {
        ConfigProblem { key: key.to_owned(), reason: format!("{reason} ({self})") }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.origin, self.line) {
            (ValueOrigin::File(_), Some(line)) => write!(f, "{}, line {line}", self.origin),
            (origin, _) => write!(f, "{origin}"),
        }
    }
}

impl Layers {
    pub(super) fn from_milvus(translated: TranslatedSettings) -> Layers {
        let mut layers = Layers { problems: translated.errors, warnings: translated.warnings, ..Layers::default() };
        for raw in translated.values {
            layers.add(raw);
        }
        layers
    }

    pub(super) fn add_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let text = read_text(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let file_error =
            |reason| ConfigError::File { path: path.to_owned(), reason: find_paste_error(&text).unwrap_or(reason) };
        let tree = Yaml::parse(&text).map_err(file_error)?;
        if !matches!(tree, Yaml::Null | Yaml::Map(_)) {
            return Err(file_error("expected sections such as `node:` and `listen:`".to_owned()));
        }
        let old_len = self.problems.len();
        self.add_node(
            "",
            &tree,
            Location { origin: ValueOrigin::File(path.to_owned()), line: None },
            &mut BTreeSet::new(),
        );
        if self.problems.len() > old_len
            && let Some(reason) = find_paste_error(&text)
        {
            self.problems.insert(old_len, ConfigProblem { key: path.display().to_string(), reason });
        }
        Ok(())
    }

    pub(super) fn add_flags(&mut self, args: &RoostdArgs) {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let flags = [
            ("--node-id", "node.id", args.node_id.map(|id| id.to_string())),
            ("--data-dir", "node.data_dir", args.data_dir.as_deref().map(text)),
            ("--milvus-config", "milvus.config_dir", args.milvus_config.as_deref().map(text)),
            ("--listen-client", "listen.client", args.listen_client.clone()),
            ("--listen-internal", "listen.internal", args.listen_internal.clone()),
            ("--listen-peer", "listen.peer", args.listen_peer.clone()),
            ("--listen-http", "listen.http", args.listen_http.clone()),
            ("--log-level", "log.level", args.log_level.clone()),
        ];
        for (flag, key, text) in flags {
            if let Some(text) = text {
                self.add(RawSetting { key: key.to_owned(), text, origin: ValueOrigin::Flag(flag) });
            }
        }
    }

    /// Adds an unparsed value. A value for a whole section replaces everything that the file set in that section.
    pub(super) fn add(&mut self, RawSetting { key, text, origin }: RawSetting) {
        if let Some(KeyKind::Section(_)) = schema::kind(&key) {
            let prefix = format!("{key}.");
            self.entries.retain(|key, entry| {
                !(key.starts_with(&prefix) && matches!(entry.location.origin, ValueOrigin::File(_)))
            });
        }
        self.add_node(&key, &parse_value(&key, text), Location { origin, line: None }, &mut BTreeSet::new());
    }

    pub(super) fn overlay(&mut self, upper: Layers) {
        self.entries.extend(upper.entries);
        self.problems.extend(upper.problems);
        self.warnings.extend(upper.warnings);
    }

    pub(super) fn is_set(&self, key: &str) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.node != Yaml::Null)
    }

    /// Returns warnings for effective values that look like mistakes.
    pub(super) fn lint(&self) -> impl Iterator<Item = ConfigProblem> {
        self.entries.iter().filter_map(|(key, entry)| {
            Some(ConfigProblem { key: key.clone(), reason: lint::lint_value(key, &entry.node)?.to_owned() })
        })
    }

    /// Returns `base` with all successfully parsed values applied.
    pub(super) fn apply(&self, base: &Config) -> Result<Config, ConfigError> {
        let mut tree = Yaml::Null;
        for (key, default) in base.values() {
            let raw = self.entries.get(key).map(|entry| entry.node.clone());
            tree.insert(key, raw.filter(|node| *node != Yaml::Null).unwrap_or(default));
        }
        let config = reader::read(&tree).map_err(|err| {
            let problem = ConfigProblem { key: err.key, reason: err.reason };
            ConfigError::Invalid { problems: [self.problems.clone(), vec![problem]].concat() }
        })?;
        Ok(Config { dev: base.dev, ephemeral: base.ephemeral, random_secret: base.random_secret, ..config })
    }

    /// Records the findings of later validation, adding the source location of each value.
    pub(super) fn report(&mut self, mut problems: Vec<ConfigProblem>, warnings: Vec<ConfigProblem>) {
        // An unparsable value was replaced by its default. Errors about that default would mislead the operator.
        problems.retain(|problem| !self.problems.iter().any(|existing| existing.key == problem.key));
        let with_location = |problem: ConfigProblem| {
            let setting = problem.key.split('[').next().unwrap_or_default();
            match self.entries.get(setting) {
                Some(entry) => entry.location.problem(&problem.key, &problem.reason),
                None => problem,
            }
        };
        self.problems.extend(problems.into_iter().map(with_location));
        self.warnings.extend(warnings.into_iter().map(with_location));
    }

    /// `seen` holds the keys that the same source has already set, to detect duplicates.
    fn add_node(&mut self, key: &str, node: &Yaml, location: Location, seen: &mut BTreeSet<String>) {
        let Some(kind) = schema::kind(key) else {
            self.problems.push(location.problem(hints::printable_name(key), &hints::unknown_key(key, node)));
            return;
        };
        if !seen.insert(key.to_owned()) {
            self.problems.push(location.problem(key, "is given twice"));
        }
        match (kind, node) {
            (_, Yaml::Null) if EMPTY_IS_EXPLICIT.contains(&key) => {
                let reason = "has no value and is not used; a value that begins with # or & needs quotes";
                self.warnings.push(location.problem(key, reason));
            }
            (_, Yaml::Null) => {}
            (KeyKind::Section(_), Yaml::Map(fields)) => self.add_fields(key, fields, &location, seen),
            (KeyKind::Section(_), Yaml::Scalar(text)) if text.is_empty() => {}
            (KeyKind::Section(names), _) => {
                let example = names.first().copied().unwrap_or_default();
                let reason = format!("expected keys below it, such as `{example}: ...` with a space after the colon");
                self.problems.push(location.problem(key, &reason));
            }
            (_, Yaml::Scalar(text)) if text.is_empty() && !EMPTY_IS_EXPLICIT.contains(&key) => {
                self.entries.insert(key.to_owned(), Entry { node: Yaml::Null, location });
            }
            _ => self.add_value(key, node, location),
        }
    }

    fn add_fields(&mut self, section: &str, fields: &[Field], location: &Location, seen: &mut BTreeSet<String>) {
        let has_secret =
            SECRETS.iter().any(|(key, _)| key.rsplit_once('.').is_some_and(|(parent, _)| parent == section));
        for Field { name, line, node } in fields {
            let key = join_key(section, name);
            let location = Location { origin: location.origin.clone(), line: *line };
            // In `{...}`, a comma in a secret or a missing space turns the secret into a key, so do not print the key.
            if has_secret && *node == Yaml::Null && schema::kind(&key).is_none() {
                let reason =
                    "unknown key without a value; a colon needs a space, and a value with a comma needs quotes";
                self.problems.push(location.problem(section, reason));
            } else {
                self.add_node(&key, node, location, seen);
            }
        }
    }

    fn add_value(&mut self, key: &str, node: &Yaml, location: Location) {
        let errors = validate_value(key, node);
        if errors.is_empty() {
            self.entries.insert(key.to_owned(), Entry { node: node.clone(), location });
            return;
        }
        let hint = lint::lint_value(key, node).map(|hint| format!("; it {hint}")).unwrap_or_default();
        for ConfigProblem { key, reason } in errors {
            let reason = reason + &hint;
            let redacted = "runs into the key of a secret; check the quotes, the commas and the indentation";
            self.problems.push(location.problem(&key, if may_leak_secret(&reason) { redacted } else { &reason }));
        }
    }
}

/// Keeps the input verbatim if the setting is a string, and parses it as YAML otherwise.
fn parse_value(key: &str, text: String) -> Yaml {
    let is_text = schema::kind(key) == Some(KeyKind::Text);
    if is_text && reader::check(key, Yaml::Scalar(text.clone())).is_ok() {
        return Yaml::Scalar(text);
    }
    match Yaml::parse(&text) {
        Ok(Yaml::Null) if !is_text => Yaml::Scalar(String::new()),
        Ok(node) if !is_text || matches!(node, Yaml::Scalar(_)) => node,
        _ => Yaml::Scalar(text),
    }
}

/// Returns the errors in a value. Each invalid list item is reported separately.
fn validate_value(key: &str, node: &Yaml) -> Vec<ConfigProblem> {
    let Err(first) = reader::check(key, node.clone()) else { return Vec::new() };
    let items = match node {
        Yaml::List(items) if first.key != key => items,
        _ => return vec![ConfigProblem { key: first.key, reason: first.reason }],
    };
    let err = |(position, item): (usize, &Yaml)| {
        let err = reader::check(key, Yaml::List(vec![item.clone()])).err()?;
        Some(ConfigProblem { key: err.key.replacen("[0]", &format!("[{position}]"), 1), reason: err.reason })
    };
    items.iter().enumerate().filter_map(err).collect()
}

fn may_leak_secret(reason: &str) -> bool {
    SECRETS.iter().filter_map(|(key, _)| key.rsplit('.').next()).any(|name| reason.contains(&format!("{name}:")))
}
