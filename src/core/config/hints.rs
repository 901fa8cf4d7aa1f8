//! What an unknown key or variable may have meant: a similar key, or the counterpart of a key of Milvus.

use super::milvus_keys::{self, Effect, Key};
use super::reader::Kind;
use super::schema;
use super::tree::{Node, joined};
use super::variables::variable_of;

/// Returns the part of an unknown key that may be shown. Without a space after its colon, it includes its value.
pub(super) fn name_in(key: &str) -> &str {
    let is_plain = |letter: char| letter.is_alphanumeric() || "._-<".contains(letter);
    key.split(|letter| !is_plain(letter)).next().unwrap_or_default()
}

/// Returns the reason for refusing an unknown key with this value.
pub(super) fn unknown_key(key: &str, node: &Node) -> String {
    let name = name_in(key);
    if name != key {
        return "unknown key, with a character that no key has; a space must follow its colon".to_owned();
    }
    let (section, last) = key.rsplit_once('.').unwrap_or(("", key));
    let row = row_in(key, node);
    let hint = row
        .filter(|row| setting(row).is_some())
        .map(counterpart)
        .or_else(|| similar(key).map(did_you_mean))
        .or_else(|| completed(key, last).map(did_you_mean))
        .or_else(|| row_named(section, last).map(counterpart))
        .or_else(|| row.map(counterpart));
    match (hint, schema::kind(section)) {
        (Some(hint), _) => format!("unknown key; {hint}"),
        (None, Some(Kind::Section(names))) => format!("unknown key; expected one of `{}`", names.join("`, `")),
        (None, _) => "unknown key".to_owned(),
    }
}

/// `name` is the variable in lower case, without its prefix.
pub(super) fn for_variable(name: &str) -> Option<String> {
    let of_milvus = milvus_keys::find(name).and_then(setting);
    let key = similar(name).or(of_milvus).or_else(|| completed(name, name)).filter(|key| key.contains('.'))?;
    Some(format!("did you mean {} (`{key}`)?", variable_of(key)))
}

fn did_you_mean(key: &str) -> String {
    format!("did you mean `{key}`?")
}

fn setting(row: &Key) -> Option<&'static str> {
    if let Effect::Taken { setting, .. } = row.effect { Some(setting) } else { None }
}

fn counterpart(row: &Key) -> String {
    match setting(row) {
        Some(setting) => format!("Milvus' `{}` is `{setting}` here, or give its file to --milvus-config", row.name),
        None => format!("`{}` belongs in Milvus' own file, which --milvus-config reads", row.name),
    }
}

/// Returns a key of Milvus at or below this key, if possible one with a counterpart.
fn row_in(key: &str, node: &Node) -> Option<&'static Key> {
    let Node::Map(fields) = node else { return milvus_keys::find(key) };
    let rows = fields.iter().filter_map(|field| row_in(&joined(key, &field.name), &field.node));
    rows.min_by_key(|row| setting(row).is_none())
}

/// Returns a key of Milvus with this last name whose counterpart is in the section.
fn row_named(section: &str, name: &str) -> Option<&'static Key> {
    let below = joined(section, "");
    milvus_keys::all().find(|row| {
        let last = row.name.rsplit('.').next().unwrap_or_default();
        setting(row).is_some_and(|key| key.starts_with(&below)) && letters(last) == letters(name)
    })
}

/// Returns the key that differs in its spelling or by a slip.
fn similar(name: &str) -> Option<&'static str> {
    let name = letters(name);
    let most = if name.len() < 4 { 1 } else { 2 };
    let distances = schema::keys().filter_map(|key| {
        let known = letters(key);
        (known.len().abs_diff(name.len()) <= most).then(|| (strsim::generic_levenshtein(&name, &known), key))
    });
    distances.filter(|(distance, _)| *distance <= most).min().map(|(_, key)| key)
}

/// Returns the key whose unit is missing, or else the only one that ends with `last`, whose section is wrong.
fn completed(name: &str, last: &str) -> Option<&'static str> {
    let with_unit = ["ms", "bytes"].map(|unit| letters(&format!("{name}{unit}")));
    if let Some(key) = schema::keys().find(|key| with_unit.contains(&letters(key))) {
        return Some(key);
    }
    let end = format!("_{}", last.to_ascii_lowercase());
    let mut elsewhere = schema::keys().filter(|key| key.replace('.', "_").ends_with(&end));
    elsewhere.next().filter(|_| elsewhere.next().is_none())
}

fn letters(name: &str) -> Vec<u8> {
    name.bytes().filter(u8::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}
