//! YAML as a tree whose scalars keep their text. Only a key's type says what `007`, `1.10` or `no` means.

use std::fmt;

use serde::de::{self, DeserializeSeed, EnumAccess, IgnoredAny, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

const LONE_TAG: &str = "a value that begins with ! needs quotes";

/// The parser's messages that may quote the file or are hard to understand, and what to say instead.
const CAUSES: [(&str, &str); 10] = [
    (LONE_TAG, LONE_TAG),
    ("invalid value", "the value does not fit its tag"),
    ("invalid type", "a key must be a name; a value that begins with { needs quotes"),
    ("unknown anchor", "unknown anchor; a value that begins with * needs quotes"),
    ("while scanning an alias", "a value that begins with * needs quotes"),
    ("while scanning an anchor", "a value that begins with & needs quotes"),
    ("while scanning a block scalar", "a value that begins with | or > needs quotes"),
    ("cannot start any token", "a value that begins with @, % or ` needs quotes"),
    ("mapping values are not allowed", "check the indentation; a value with a colon before a space needs quotes"),
    ("unknown escape character", "a value with a backslash needs single quotes"),
];

#[derive(Clone, PartialEq)]
pub(super) enum Node {
    Null,
    Scalar(String),
    List(Vec<Node>),
    /// In the order of the text. A name may occur twice.
    Map(Vec<Field>),
}

#[derive(Clone, PartialEq)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) line: Option<usize>,
    pub(super) node: Node,
}

impl Node {
    /// An error never quotes the text, which may hold secrets.
    pub(super) fn parse(text: &str) -> Result<Node, String> {
        let lines: Vec<usize> = text.split_inclusive('\n').map(|line| line.as_ptr().addr()).collect();
        // The parser gives a scalar's text only to a caller that expects a scalar, so the shape is read first.
        let mut node =
            Shape { lines: &lines }.deserialize(serde_yaml_ng::Deserializer::from_str(text)).map_err(cause)?;
        Texts(&mut node).deserialize(serde_yaml_ng::Deserializer::from_str(text)).map_err(cause)?;
        Ok(node)
    }

    pub(super) fn of_json(value: &Value) -> Node {
        let field =
            |(name, value): (&String, &Value)| Field { name: name.clone(), line: None, node: Node::of_json(value) };
        match value {
            Value::Null => Node::Null,
            Value::String(text) => Node::Scalar(text.clone()),
            Value::Bool(_) | Value::Number(_) => Node::Scalar(value.to_string()),
            Value::Array(items) => Node::List(items.iter().map(Node::of_json).collect()),
            Value::Object(fields) => Node::Map(fields.iter().map(field).collect()),
        }
    }

    /// Sets a dotted key, and creates the maps above it.
    pub(super) fn insert(&mut self, key: &str, value: Node) {
        if key.is_empty() {
            *self = value;
            return;
        }
        let (name, below) = key.split_once('.').unwrap_or((key, ""));
        let mut fields = match std::mem::replace(self, Node::Null) {
            Node::Map(fields) => fields,
            _ => Vec::new(),
        };
        if let Some(field) = fields.iter_mut().find(|field| field.name == name) {
            field.node.insert(below, value);
        } else {
            let mut node = Node::Null;
            node.insert(below, value);
            fields.push(Field { name: name.to_owned(), line: None, node });
        }
        *self = Node::Map(fields);
    }
}

/// Any node may be a secret.
impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").finish_non_exhaustive()
    }
}

/// Joins a section's key, which is empty at the top, and a name in it.
pub(super) fn joined(section: &str, name: &str) -> String {
    if section.is_empty() { name.to_owned() } else { format!("{section}.{name}") }
}

fn cause(error: serde_yaml_ng::Error) -> String {
    let message = error.to_string();
    let Some((_, cause)) = CAUSES.into_iter().find(|(words, _)| message.contains(words)) else { return message };
    match error.location() {
        Some(place) => format!("line {}, column {}: {cause}", place.line(), place.column()),
        None => cause.to_owned(),
    }
}

/// Reads a tree with empty scalars.
#[derive(Clone, Copy)]
struct Shape<'a> {
    /// The address at which each line of the text begins.
    lines: &'a [usize],
}

impl<'de> DeserializeSeed<'de> for Shape<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! visit_scalars {
    ($($method:ident($type:ty)),*) => {
        $(fn $method<E: de::Error>(self, _: $type) -> Result<Node, E> {
            Ok(Node::Scalar(String::new()))
        })*
    };
}

impl<'de> Visitor<'de> for Shape<'_> {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("YAML")
    }

    visit_scalars!(visit_bool(bool), visit_f64(f64), visit_str(&str));
    visit_scalars!(visit_i64(i64), visit_u64(u64), visit_i128(i128), visit_u128(u128));

    fn visit_unit<E: de::Error>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Node::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let mut fields = Vec::new();
        while let Some((name, line)) = access.next_key_seed(Name { lines: self.lines })? {
            fields.push(Field { name, line, node: access.next_value_seed(self)? });
        }
        Ok(Node::Map(fields))
    }

    /// A tag means nothing. One without a value is rather a password without quotes.
    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Node, A::Error> {
        let (_, tagged) = access.variant::<IgnoredAny>()?;
        match tagged.newtype_variant_seed(self)? {
            Node::Null => Err(de::Error::custom(LONE_TAG)),
            node => Ok(node),
        }
    }
}

/// Reads a key and its line.
struct Name<'a> {
    lines: &'a [usize],
}

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = (String, Option<usize>);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for Name<'_> {
    type Value = (String, Option<usize>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    /// The parser tells no positions, but a name without escapes is a part of the text.
    fn visit_borrowed_str<E: de::Error>(self, name: &'de str) -> Result<Self::Value, E> {
        let line = self.lines.partition_point(|start| *start <= name.as_ptr().addr());
        Ok((name.to_owned(), Some(line)))
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok((name.to_owned(), None))
    }
}

/// Fills in the scalars of a tree that [`Shape`] has read from the same text.
struct Texts<'a>(&'a mut Node);

impl<'de> DeserializeSeed<'de> for Texts<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.0 {
            Node::Null => IgnoredAny::deserialize(deserializer).map(|_| ()),
            Node::Scalar(text) => String::deserialize(deserializer).map(|read| *text = read),
            Node::List(_) => deserializer.deserialize_seq(self),
            Node::Map(_) => deserializer.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for Texts<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the same YAML")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let Node::List(items) = self.0 else { return Ok(()) };
        for item in items {
            access.next_element_seed(Texts(item))?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let Node::Map(fields) = self.0 else { return Ok(()) };
        for field in fields {
            access.next_key::<IgnoredAny>()?;
            access.next_value_seed(Texts(&mut field.node))?;
        }
        Ok(())
    }
}
