//! "Did you mean" hints for unknown keys and environment variables: a similar key, or the equivalent of a Milvus key.

use super::milvus_keys::{self, KeyEffect, KeySpec};
use super::reader::KeyKind;
use super::schema;
use super::tree::{Yaml, join_key};
use super::variables::variable_name;

/// Returns the printable prefix of an unknown key. YAML reads `key:value` as one key, and the value may be a secret.
pub(super) fn printable_name(key: &str) -> &str {
    let is_plain = |ch: char| ch.is_alphanumeric() || "._-<".contains(ch);
    key.split(|ch| !is_plain(ch)).next().unwrap_or_default()
}

/// Builds the error message for an unknown key, with a hint if possible.
pub(super) fn unknown_key(key: &str, node: &Yaml) -> String {
    let name = printable_name(key);
    if name != key {
        return "unknown key, with a character that no key has; a space must follow its colon".to_owned();
    }
    let (section, leaf) = key.rsplit_once('.').unwrap_or(("", key));
    let spec = find_milvus_key(key, node);
    let hint = spec
        .filter(|spec| mapped_setting(spec).is_some())
        .map(milvus_hint)
        .or_else(|| closest_key(key).map(did_you_mean))
        .or_else(|| complete_key(key, leaf).map(did_you_mean))
        .or_else(|| find_by_leaf_name(section, leaf).map(milvus_hint))
        .or_else(|| spec.map(milvus_hint));
    match (hint, schema::kind(section)) {
        (Some(hint), _) => format!("unknown key; {hint}"),
        (None, Some(KeyKind::Section(names))) => format!("unknown key; expected one of `{}`", names.join("`, `")),
        (None, _) => "unknown key".to_owned(),
    }
}

/// Returns a hint for an unknown environment variable. `name` is in lower case, without the `ROOST_` prefix.
pub(super) fn for_variable(name: &str) -> Option<String> {
    let mapped = milvus_keys::find(name).and_then(mapped_setting);
    let key = closest_key(name).or(mapped).or_else(|| complete_key(name, name)).filter(|key| key.contains('.'))?;
    Some(format!("did you mean {} (`{key}`)?", variable_name(key)))
}

fn did_you_mean(key: &str) -> String {
    format!("did you mean `{key}`?")
}

fn mapped_setting(spec: &KeySpec) -> Option<&'static str> {
    if let KeyEffect::Mapped { setting, .. } = spec.effect { Some(setting) } else { None }
}

fn milvus_hint(spec: &KeySpec) -> String {
    match mapped_setting(spec) {
        Some(setting) => format!("Milvus' `{}` is `{setting}` here, or give its file to --milvus-config", spec.name),
        None => format!("`{}` belongs in Milvus' own file, which --milvus-config reads", spec.name),
    }
}

/// Finds a Milvus key at or below `key`, preferring one that maps to a Roost setting.
fn find_milvus_key(key: &str, node: &Yaml) -> Option<&'static KeySpec> {
    let Yaml::Map(fields) = node else { return milvus_keys::find(key) };
    let specs = fields.iter().filter_map(|field| find_milvus_key(&join_key(key, &field.name), &field.node));
    specs.min_by_key(|spec| mapped_setting(spec).is_none())
}

/// Finds a Milvus key whose last component is `name` and that maps to a setting in `section`.
fn find_by_leaf_name(section: &str, name: &str) -> Option<&'static KeySpec> {
    let prefix = join_key(section, "");
    milvus_keys::all().find(|spec| {
        let leaf = spec.name.rsplit('.').next().unwrap_or_default();
        mapped_setting(spec).is_some_and(|key| key.starts_with(&prefix)) && normalize(leaf) == normalize(name)
    })
}

/// Returns the key that differs from `name` only in case, in separators or by a typo.
fn closest_key(name: &str) -> Option<&'static str> {
    let name = normalize(name);
    let max = if name.len() < 4 { 1 } else { 2 };
    let distances = schema::keys().filter_map(|key| {
        let candidate = normalize(key);
        (candidate.len().abs_diff(name.len()) <= max).then(|| (strsim::generic_levenshtein(&name, &candidate), key))
    });
    distances.filter(|(distance, _)| *distance <= max).min().map(|(_, key)| key)
}

/// Returns the key that is `name` plus a unit suffix, or else the only key in any section that ends with `leaf`.
fn complete_key(name: &str, leaf: &str) -> Option<&'static str> {
    let with_unit = ["ms", "bytes"].map(|unit| normalize(&format!("{name}{unit}")));
    if let Some(key) = schema::keys().find(|key| with_unit.contains(&normalize(key))) {
        return Some(key);
    }
    let suffix = format!("_{}", leaf.to_ascii_lowercase());
    let mut matches = schema::keys().filter(|key| key.replace('.', "_").ends_with(&suffix));
    matches.next().filter(|_| matches.next().is_none())
}

fn normalize(name: &str) -> Vec<u8> {
    name.bytes().filter(u8::is_ascii_alphanumeric).map(|ch| ch.to_ascii_lowercase()).collect()
}
