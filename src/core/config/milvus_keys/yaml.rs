//! YAML as Milvus reads it. Its library follows version 1.1, where `no` is a switch and `010` is eight, and it accepts
//! repeated keys. Milvus then turns every value into a text.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::config::text::hidden_cause;

pub(super) enum Node {
    Null,
    Scalar(Scalar),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

#[derive(Clone, Default)]
pub(super) struct Scalar {
    pub text: String,
    /// The value was read as a number or a switch, and its text differs from the written one.
    pub rewritten: bool,
}

/// The values of a document by their dotted keys.
#[derive(Default)]
pub(super) struct Flat {
    pub values: Vec<(String, Scalar)>,
    /// Keys that stand twice in one mapping. The last one replaces the first with everything below it.
    pub repeated: Vec<String>,
}

impl Node {
    pub(super) fn get(&self, key: &str) -> Option<&Node> {
        let Node::Map(members) = self else { return None };
        members.iter().rev().find(|(name, _)| name == key).map(|(_, node)| node)
    }

    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Node::Null => Some(""),
            Node::Scalar(scalar) => Some(&scalar.text),
            Node::List(_) | Node::Map(_) => None,
        }
    }

    pub(super) fn items(&self) -> &[Node] {
        match self {
            Node::List(items) => items,
            _ => &[],
        }
    }

    pub(super) fn flat(&self) -> Flat {
        let mut flat = Flat::default();
        if matches!(self, Node::Map(_)) {
            self.flatten("", &mut flat);
        }
        flat
    }

    fn flatten(&self, name: &str, flat: &mut Flat) {
        let value = match self {
            Node::Null => Scalar::default(),
            Node::Scalar(scalar) => scalar.clone(),
            Node::List(items) => {
                let texts: Vec<&str> = items.iter().filter_map(Node::text).collect();
                Scalar { text: texts.join(","), rewritten: false }
            }
            Node::Map(written) => {
                let below = |key: &str| if name.is_empty() { key.to_owned() } else { format!("{name}.{key}") };
                let mut seen = BTreeSet::new();
                let keys = written.iter().map(|(key, _)| key.as_str());
                flat.repeated.extend(keys.filter(|key| *key != MERGE && !seen.insert(*key)).map(below));
                let mut members = BTreeMap::new();
                self.merge_into(&mut members);
                for (key, node) in members {
                    node.flatten(&below(key), flat);
                }
                return;
            }
        };
        flat.values.push((name.to_owned(), value));
    }

    /// A merge replaces the keys that stand before it, and the first of several merged mappings wins.
    fn merge_into<'a>(&'a self, members: &mut BTreeMap<&'a str, &'a Node>) {
        for node in self.items().iter().rev() {
            node.merge_into(members);
        }
        let Node::Map(written) = self else { return };
        for (key, node) in written {
            if key == MERGE {
                node.merge_into(members);
            } else {
                members.insert(key, node);
            }
        }
    }
}

const MERGE: &str = "<<";

/// Returns the documents of a file.
pub(super) fn documents(text: &str) -> Result<Vec<Node>, String> {
    let refused = |error: serde_yaml_ng::Error| hidden_cause(text).unwrap_or_else(|| error.to_string());
    let parse = || serde_yaml_ng::Deserializer::from_str(text);
    let mut documents = Vec::new();
    // The library gives a scalar as it is written only to a caller that expects one. A first pass finds the scalars.
    for (first, second) in parse().zip(parse()) {
        let shape = Reader { text, shape: None }.deserialize(first).map_err(refused)?;
        documents.push(Reader { text, shape: Some(&shape) }.deserialize(second).map_err(refused)?);
    }
    Ok(documents)
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    text: &'a str,
    /// The same node from the first pass.
    shape: Option<&'a Node>,
}

impl<'a> Reader<'a> {
    fn child(self, position: usize) -> Reader<'a> {
        let shape = match self.shape {
            Some(Node::List(items)) => items.get(position),
            Some(Node::Map(members)) => members.get(position).map(|(_, node)| node),
            _ => None,
        };
        Reader { shape, ..self }
    }

    /// Whether a part of the file's text has neither quotes nor a tag that makes it a text.
    fn is_plain(self, part: &str) -> bool {
        let offset = part.as_ptr().addr().checked_sub(self.text.as_ptr().addr());
        let before = offset.and_then(|offset| self.text.get(..offset));
        before.is_some_and(|before| !before.ends_with(['"', '\'']) && !before.trim_end().ends_with("!!str"))
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        match self.shape {
            Some(Node::Scalar(_)) => deserializer.deserialize_str(self),
            _ => deserializer.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value without a tag; put a text that begins with `!` in quotes")
    }

    fn visit_unit<E: Error>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Node, E> {
        self.visit_str("")
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Node, E> {
        self.visit_str("")
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Node, E> {
        self.visit_str("")
    }

    fn visit_i128<E: Error>(self, _: i128) -> Result<Node, E> {
        self.visit_str("")
    }

    fn visit_u128<E: Error>(self, _: u128) -> Result<Node, E> {
        self.visit_str("")
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Node, E> {
        self.visit_str("")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Node, E> {
        Ok(Node::Scalar(Scalar { text: text.to_owned(), rewritten: false }))
    }

    fn visit_borrowed_str<E: Error>(self, written: &'de str) -> Result<Node, E> {
        match typed(written).filter(|_| self.is_plain(written)) {
            Some(text) => Ok(Node::Scalar(Scalar { rewritten: text != written, text })),
            None => self.visit_str(written),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element_seed(self.child(items.len()))? {
            items.push(item);
        }
        Ok(Node::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut members = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            let node = map.next_value_seed(self.child(members.len()))?;
            members.push((key, node));
        }
        Ok(Node::Map(members))
    }
}

/// Returns Milvus' text for an unquoted switch or number.
fn typed(written: &str) -> Option<String> {
    match written {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => Some("true".to_owned()),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
            Some("false".to_owned())
        }
        _ if written.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) => {
            let digits = written.replace('_', "");
            let float = || digits.parse::<f64>().ok().filter(|float| float.is_finite());
            integer(&digits).map(|integer| integer.to_string()).or_else(|| float().map(|float| float.to_string()))
        }
        _ => None,
    }
}

fn integer(written: &str) -> Option<i128> {
    let unsigned = written.strip_prefix(['+', '-']).unwrap_or(written).to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let split = |(prefix, radix): (&str, u32)| Some((unsigned.strip_prefix(prefix)?, radix));
    let (digits, radix) = prefixes.into_iter().filter_map(split).find(|(digits, _)| !digits.is_empty())?;
    let magnitude = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    Some(if written.starts_with('-') { -magnitude } else { magnitude })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Vec<String> {
        let flat = documents(text).unwrap()[0].flat();
        flat.values.iter().map(|(name, value)| format!("{name}={}", value.text)).collect()
    }

    #[test]
    fn scalars_become_the_texts_that_milvus_gets() {
        for (written, text) in [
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
            assert_eq!(values(&format!("# größe\nkey: {written}\n")), [format!("key={text}")], "{written}");
        }
    }

    #[test]
    fn anchors_are_merged_and_a_repeated_section_replaces_the_first() {
        let merged = values("a: &a {x: &one 01, z: 2}\nb: {<<: *a, z: 3}\nc.d: *one\n");
        assert_eq!(merged, ["a.x=1", "a.z=2", "b.x=1", "b.z=3", "c.d=1"]);
        let twice = "a: {b: 1}\na: {c: 2}\n";
        assert_eq!(values(twice), ["a.c=2"]);
        assert_eq!(documents(twice).unwrap()[0].flat().repeated, ["a"]);
    }
}
