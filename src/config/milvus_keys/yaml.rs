//! Parses YAML the way Milvus does. Its library follows YAML 1.1, where `no` is a boolean and `010` is octal, and
//! accepts duplicate keys. Milvus then converts every value to a string.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::text::find_paste_error;

pub(super) enum Yaml {
    Null,
    Scalar(Scalar),
    List(Vec<Yaml>),
    Map(Vec<(String, Yaml)>),
}

#[derive(Clone, Default)]
pub(super) struct Scalar {
    pub text: String,
    /// Whether the value was parsed as a number or a boolean, and `text` differs from the original spelling.
    pub rewritten: bool,
}

/// The values of a document by their dotted keys.
#[derive(Default)]
pub(super) struct FlatDocument {
    pub values: Vec<(String, Scalar)>,
    /// Keys that occur twice in one mapping. The last occurrence replaces the whole subtree of the first.
    pub duplicates: Vec<String>,
}

impl Yaml {
    pub(super) fn get(&self, key: &str) -> Option<&Yaml> {
        let Yaml::Map(members) = self else { return None };
        members.iter().rev().find(|(name, _)| name == key).map(|(_, node)| node)
    }

    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Yaml::Null => Some(""),
            Yaml::Scalar(scalar) => Some(&scalar.text),
            Yaml::List(_) | Yaml::Map(_) => None,
        }
    }

    pub(super) fn items(&self) -> &[Yaml] {
        match self {
            Yaml::List(items) => items,
            _ => &[],
        }
    }

    pub(super) fn flatten(&self) -> FlatDocument {
        let mut flat = FlatDocument::default();
        if matches!(self, Yaml::Map(_)) {
            self.flatten_into("", &mut flat);
        }
        flat
    }

    fn flatten_into(&self, name: &str, flat: &mut FlatDocument) {
        let value = match self {
            Yaml::Null => Scalar::default(),
            Yaml::Scalar(scalar) => scalar.clone(),
            Yaml::List(items) => {
                let texts: Vec<&str> = items.iter().filter_map(Yaml::text).collect();
                Scalar { text: texts.join(","), rewritten: false }
            }
            Yaml::Map(pairs) => {
                let child_key = |key: &str| if name.is_empty() { key.to_owned() } else { format!("{name}.{key}") };
                let mut seen = BTreeSet::new();
                let keys = pairs.iter().map(|(key, _)| key.as_str());
                flat.duplicates.extend(keys.filter(|key| *key != MERGE_KEY && !seen.insert(*key)).map(child_key));
                let mut members = BTreeMap::new();
                self.merge_into(&mut members);
                for (key, node) in members {
                    node.flatten_into(&child_key(key), flat);
                }
                return;
            }
        };
        flat.values.push((name.to_owned(), value));
    }

    /// Resolves merge keys (`<<`). A merge overrides the keys before it; among several merged mappings the first wins.
    fn merge_into<'a>(&'a self, members: &mut BTreeMap<&'a str, &'a Yaml>) {
        for node in self.items().iter().rev() {
            node.merge_into(members);
        }
        let Yaml::Map(pairs) = self else { return };
        for (key, node) in pairs {
            if key == MERGE_KEY {
                node.merge_into(members);
            } else {
                members.insert(key, node);
            }
        }
    }
}

const MERGE_KEY: &str = "<<";

pub(super) fn parse_documents(text: &str) -> Result<Vec<Yaml>, String> {
    let describe = |error: serde_yaml_ng::Error| find_paste_error(text).unwrap_or_else(|| error.to_string());
    let parse = || serde_yaml_ng::Deserializer::from_str(text);
    let mut documents = Vec::new();
    // serde_yaml yields a scalar's raw text only to `deserialize_str`, so a first pass finds which nodes are scalars.
    for (first, second) in parse().zip(parse()) {
        let shape = Reader { text, shape: None }.deserialize(first).map_err(describe)?;
        documents.push(Reader { text, shape: Some(&shape) }.deserialize(second).map_err(describe)?);
    }
    Ok(documents)
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    text: &'a str,
    /// The same node from the first pass.
    shape: Option<&'a Yaml>,
}

impl<'a> Reader<'a> {
    fn child(self, position: usize) -> Reader<'a> {
        let shape = match self.shape {
            Some(Yaml::List(items)) => items.get(position),
            Some(Yaml::Map(members)) => members.get(position).map(|(_, node)| node),
            _ => None,
        };
        Reader { shape, ..self }
    }

    /// Whether `part`, a slice of the source text, is a plain scalar: neither quoted nor tagged `!!str`.
    fn is_plain(self, part: &str) -> bool {
        let offset = part.as_ptr().addr().checked_sub(self.text.as_ptr().addr());
        let before = offset.and_then(|offset| self.text.get(..offset));
        before.is_some_and(|before| !before.ends_with(['"', '\'']) && !before.trim_end().ends_with("!!str"))
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Yaml;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Yaml, D::Error> {
        match self.shape {
            Some(Yaml::Scalar(_)) => deserializer.deserialize_str(self),
            _ => deserializer.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Yaml;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value without a tag; put a text that begins with `!` in quotes")
    }

    fn visit_unit<E: Error>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Yaml, E> {
        self.visit_str("")
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Yaml, E> {
        self.visit_str("")
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Yaml, E> {
        self.visit_str("")
    }

    fn visit_i128<E: Error>(self, _: i128) -> Result<Yaml, E> {
        self.visit_str("")
    }

    fn visit_u128<E: Error>(self, _: u128) -> Result<Yaml, E> {
        self.visit_str("")
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Yaml, E> {
        self.visit_str("")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Yaml, E> {
        Ok(Yaml::Scalar(Scalar { text: text.to_owned(), rewritten: false }))
    }

    fn visit_borrowed_str<E: Error>(self, raw: &'de str) -> Result<Yaml, E> {
        match coerce_scalar(raw).filter(|_| self.is_plain(raw)) {
            Some(text) => Ok(Yaml::Scalar(Scalar { rewritten: text != raw, text })),
            None => self.visit_str(raw),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Yaml, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element_seed(self.child(items.len()))? {
            items.push(item);
        }
        Ok(Yaml::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Yaml, A::Error> {
        let mut members = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            let node = map.next_value_seed(self.child(members.len()))?;
            members.push((key, node));
        }
        Ok(Yaml::Map(members))
    }
}

/// Returns the string that Milvus makes of an unquoted boolean or number.
fn coerce_scalar(raw: &str) -> Option<String> {
    match raw {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => Some("true".to_owned()),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
            Some("false".to_owned())
        }
        _ if raw.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) => {
            let digits = raw.replace('_', "");
            let float = || digits.parse::<f64>().ok().filter(|float| float.is_finite());
            parse_int(&digits).map(|integer| integer.to_string()).or_else(|| float().map(|float| float.to_string()))
        }
        _ => None,
    }
}

fn parse_int(raw: &str) -> Option<i128> {
    let unsigned = raw.strip_prefix(['+', '-']).unwrap_or(raw).to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let split = |(prefix, radix): (&str, u32)| Some((unsigned.strip_prefix(prefix)?, radix));
    let (digits, radix) = prefixes.into_iter().filter_map(split).find(|(digits, _)| !digits.is_empty())?;
    let magnitude = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    Some(if raw.starts_with('-') { -magnitude } else { magnitude })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Vec<String> {
        let flat = parse_documents(text).unwrap()[0].flatten();
        flat.values.iter().map(|(name, value)| format!("{name}={}", value.text)).collect()
    }

    #[test]
    fn scalars_become_the_texts_that_milvus_gets() {
        for (raw, text) in [
            ("yes", "true"),
            ("Off", "false"),
            ("\"yes\"", "yes"),
            ("'010'", "010"),
            ("!!str 010", "010"),
            ("010", "8"),
            ("089", "89"),
            ("0", "0"),
            ("-0x1F", "-31"),
            ("1_000", "1000"),
            ("8.0", "8"),
            ("6.7108864e+07", "67108864"),
            ("1.10", "1.1"),
            ("10.0.0.1", "10.0.0.1"),
            ("10s", "10s"),
            ("~", ""),
            ("", ""),
            ("[a, 010, no, {b: c}]", "a,8,false"),
            ("|-\n  010", "010"),
        ] {
            assert_eq!(values(&format!("# größe\nkey: {raw}\n")), [format!("key={text}")], "{raw}");
        }
    }

    #[test]
    fn anchors_are_merged_and_a_repeated_section_replaces_the_first() {
        let merged = values("a: &a {x: &one 01, z: 2}\nb: {<<: *a, z: 3}\nc.d: *one\n");
        assert_eq!(merged, ["a.x=1", "a.z=2", "b.x=1", "b.z=3", "c.d=1"]);
        let twice = "a: {b: 1}\na: {c: 2}\n";
        assert_eq!(values(twice), ["a.c=2"]);
        assert_eq!(parse_documents(twice).unwrap()[0].flatten().duplicates, ["a"]);
    }
}
