//! The values that files, variables and flags give, by key. Each value is checked when it is added, and a later one
//! replaces an earlier one. Problems are collected, each with its key, its cause and its place.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use super::milvus_keys::Translated;
use super::reader::{self, Kind};
use super::schema::{self, SECRETS};
use super::text::{hidden_cause, read_text};
use super::tree::{Field, Node, joined};
use super::{Args, Config, ConfigError, Given, Origin, Problem, as_typed, hints};

/// For these keys an empty text is not the default. It is either a value, or refused because a variable that was
/// forgotten must not choose another place or a well-known password.
const EMPTY_IS_A_VALUE: [&str; 11] = [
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
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// Null stands for the default.
    pub(super) node: Node,
    pub(super) place: Place,
}

#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) origin: Origin,
    line: Option<usize>,
}

impl Place {
    fn problem(&self, key: &str, reason: &str) -> Problem {
        Problem { key: key.to_owned(), reason: format!("{reason} ({self})") }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.origin, self.line) {
            (Origin::File(_), Some(line)) => write!(f, "{}, line {line}", self.origin),
            (origin, _) => write!(f, "{origin}"),
        }
    }
}

impl Layers {
    pub(super) fn of_milvus(translated: Translated) -> Layers {
        let mut layers = Layers { problems: translated.errors, warnings: translated.warnings, ..Layers::default() };
        for given in translated.given {
            layers.add(given);
        }
        layers
    }

    pub(super) fn add_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let text = read_text(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let refused =
            |reason| ConfigError::File { path: path.to_owned(), reason: hidden_cause(&text).unwrap_or(reason) };
        let tree = Node::parse(&text).map_err(refused)?;
        if !matches!(tree, Node::Null | Node::Map(_)) {
            return Err(refused("expected sections such as `node:` and `listen:`".to_owned()));
        }
        let before = self.problems.len();
        self.add_node("", &tree, Place { origin: Origin::File(path.to_owned()), line: None }, &mut BTreeSet::new());
        if self.problems.len() > before
            && let Some(reason) = hidden_cause(&text)
        {
            self.problems.insert(before, Problem { key: path.display().to_string(), reason });
        }
        Ok(())
    }

    pub(super) fn add_flags(&mut self, args: &Args) {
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
                self.add(Given { key: key.to_owned(), text, origin: Origin::Flag(flag) });
            }
        }
    }

    /// Adds a value that is a text. One for a whole section replaces that section of the file.
    pub(super) fn add(&mut self, Given { key, text, origin }: Given) {
        if let Some(Kind::Section(_)) = schema::kind(&key) {
            let below = format!("{key}.");
            self.entries
                .retain(|key, entry| !(key.starts_with(&below) && matches!(entry.place.origin, Origin::File(_))));
        }
        self.add_node(&key, &node_of(&key, text), Place { origin, line: None }, &mut BTreeSet::new());
    }

    pub(super) fn overlay(&mut self, stronger: Layers) {
        self.entries.extend(stronger.entries);
        self.problems.extend(stronger.problems);
        self.warnings.extend(stronger.warnings);
    }

    pub(super) fn is_set(&self, key: &str) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.node != Node::Null)
    }

    /// Returns the values in force that are probably not meant as they are written.
    pub(super) fn doubts(&self) -> impl Iterator<Item = Problem> {
        self.entries.iter().filter_map(|(key, entry)| {
            Some(Problem { key: key.clone(), reason: as_typed::doubt(key, &entry.node)?.to_owned() })
        })
    }

    /// Returns `base` with the values that could be read.
    pub(super) fn apply(&self, base: &Config) -> Result<Config, ConfigError> {
        let mut tree = Node::Null;
        for (key, default) in base.values() {
            let given = self.entries.get(key).map(|entry| entry.node.clone());
            tree.insert(key, given.filter(|node| *node != Node::Null).unwrap_or(default));
        }
        let config = reader::read(&tree).map_err(|fault| {
            let problem = Problem { key: fault.key, reason: fault.reason };
            ConfigError::Invalid { problems: [self.problems.clone(), vec![problem]].concat() }
        })?;
        Ok(Config { dev: base.dev, ephemeral: base.ephemeral, random_secret: base.random_secret, ..config })
    }

    /// Adds what later checks have found, with the places of the values.
    pub(super) fn report(&mut self, mut problems: Vec<Problem>, warnings: Vec<Problem>) {
        // The default that stands in for a value that could not be read is not what the operator wrote.
        problems.retain(|problem| !self.problems.iter().any(|known| known.key == problem.key));
        let placed = |problem: Problem| {
            let setting = problem.key.split('[').next().unwrap_or_default();
            match self.entries.get(setting) {
                Some(entry) => entry.place.problem(&problem.key, &problem.reason),
                None => problem,
            }
        };
        self.problems.extend(problems.into_iter().map(placed));
        self.warnings.extend(warnings.into_iter().map(placed));
    }

    /// `seen` has the keys that the same text has given before.
    fn add_node(&mut self, key: &str, node: &Node, place: Place, seen: &mut BTreeSet<String>) {
        let Some(kind) = schema::kind(key) else {
            self.problems.push(place.problem(hints::name_in(key), &hints::unknown_key(key, node)));
            return;
        };
        if !seen.insert(key.to_owned()) {
            self.problems.push(place.problem(key, "is given twice"));
        }
        match (kind, node) {
            (_, Node::Null) if EMPTY_IS_A_VALUE.contains(&key) => {
                let reason = "has no value and is not used; a value that begins with # or & needs quotes";
                self.warnings.push(place.problem(key, reason));
            }
            (_, Node::Null) => {}
            (Kind::Section(_), Node::Map(fields)) => self.add_fields(key, fields, &place, seen),
            (Kind::Section(_), Node::Scalar(text)) if text.is_empty() => {}
            (Kind::Section(names), _) => {
                let example = names.first().copied().unwrap_or_default();
                let reason = format!("expected keys below it, such as `{example}: ...` with a space after the colon");
                self.problems.push(place.problem(key, &reason));
            }
            (_, Node::Scalar(text)) if text.is_empty() && !EMPTY_IS_A_VALUE.contains(&key) => {
                self.entries.insert(key.to_owned(), Entry { node: Node::Null, place });
            }
            _ => self.add_value(key, node, place),
        }
    }

    fn add_fields(&mut self, section: &str, fields: &[Field], place: &Place, seen: &mut BTreeSet<String>) {
        let has_secret = SECRETS.iter().any(|(key, _)| key.rsplit_once('.').is_some_and(|(own, _)| own == section));
        for Field { name, line, node } in fields {
            let key = joined(section, name);
            let place = Place { origin: place.origin.clone(), line: *line };
            // Between braces, a comma in a secret or a missing space makes a key of it.
            if has_secret && *node == Node::Null && schema::kind(&key).is_none() {
                let reason =
                    "unknown key without a value; a colon needs a space, and a value with a comma needs quotes";
                self.problems.push(place.problem(section, reason));
            } else {
                self.add_node(&key, node, place, seen);
            }
        }
    }

    fn add_value(&mut self, key: &str, node: &Node, place: Place) {
        let faults = faults(key, node);
        if faults.is_empty() {
            self.entries.insert(key.to_owned(), Entry { node: node.clone(), place });
            return;
        }
        let doubt = as_typed::doubt(key, node).map(|doubt| format!("; it {doubt}")).unwrap_or_default();
        for Problem { key, reason } in faults {
            let reason = reason + &doubt;
            let hidden = "runs into the key of a secret; check the quotes, the commas and the indentation";
            self.problems.push(place.problem(&key, if quotes_a_secret(&reason) { hidden } else { &reason }));
        }
    }
}

/// A text is taken as it is if its key holds a text, and else as YAML.
fn node_of(key: &str, text: String) -> Node {
    let is_text = schema::kind(key) == Some(Kind::Text);
    if is_text && reader::check(key, Node::Scalar(text.clone())).is_ok() {
        return Node::Scalar(text);
    }
    match Node::parse(&text) {
        Ok(Node::Null) if !is_text => Node::Scalar(String::new()),
        Ok(node) if !is_text || matches!(node, Node::Scalar(_)) => node,
        _ => Node::Scalar(text),
    }
}

/// Returns why a key cannot hold a value. Each wrong item of a list counts.
fn faults(key: &str, node: &Node) -> Vec<Problem> {
    let Err(first) = reader::check(key, node.clone()) else { return Vec::new() };
    let items = match node {
        Node::List(items) if first.key != key => items,
        _ => return vec![Problem { key: first.key, reason: first.reason }],
    };
    let fault = |(position, item): (usize, &Node)| {
        let fault = reader::check(key, Node::List(vec![item.clone()])).err()?;
        Some(Problem { key: fault.key.replacen("[0]", &format!("[{position}]"), 1), reason: fault.reason })
    };
    items.iter().enumerate().filter_map(fault).collect()
}

fn quotes_a_secret(reason: &str) -> bool {
    SECRETS.iter().filter_map(|(key, _)| key.rsplit('.').next()).any(|name| reason.contains(&format!("{name}:")))
}
