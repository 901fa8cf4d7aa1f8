//! A YAML tree that keeps scalars as raw strings, because the meaning of `007`, `1.10` or `no` depends on the setting.

use std::fmt;

use serde::de::{self, DeserializeSeed, EnumAccess, IgnoredAny, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

const BARE_TAG_HINT: &str = "a value that begins with ! needs quotes";

/// `(pattern, replacement)` for parser errors that may quote the file or are hard to understand.
const ERROR_HINTS: [(&str, &str); 10] = [
    (BARE_TAG_HINT, BARE_TAG_HINT),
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
pub(super) enum Yaml {
    Null,
    Scalar(String),
    List(Vec<Yaml>),
    /// Entries in source order. Duplicate names are preserved.
    Map(Vec<Field>),
}

#[derive(Clone, PartialEq)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) line: Option<usize>,
    pub(super) node: Yaml,
}

impl Yaml {
    /// An error never quotes the text, which may hold secrets.
    pub(super) fn parse(text: &str) -> Result<Yaml, String> {
        let lines: Vec<usize> = text.split_inclusive('\n').map(|line| line.as_ptr().addr()).collect();
        // serde_yaml yields a scalar's raw text only when asked for a string, so a first pass reads the structure.
        let mut node = ShapeSeed { lines: &lines }
            .deserialize(serde_yaml_ng::Deserializer::from_str(text))
            .map_err(describe_error)?;
        ScalarSeed(&mut node).deserialize(serde_yaml_ng::Deserializer::from_str(text)).map_err(describe_error)?;
        Ok(node)
    }

    pub(super) fn from_json(value: &Value) -> Yaml {
        let field =
            |(name, value): (&String, &Value)| Field { name: name.clone(), line: None, node: Yaml::from_json(value) };
        match value {
            Value::Null => Yaml::Null,
            Value::String(text) => Yaml::Scalar(text.clone()),
            Value::Bool(_) | Value::Number(_) => Yaml::Scalar(value.to_string()),
            Value::Array(items) => Yaml::List(items.iter().map(Yaml::from_json).collect()),
            Value::Object(fields) => Yaml::Map(fields.iter().map(field).collect()),
        }
    }

    /// Sets a dotted key, and creates the maps above it.
    pub(super) fn insert(&mut self, key: &str, value: Yaml) {
        if key.is_empty() {
            *self = value;
            return;
        }
        let (name, rest) = key.split_once('.').unwrap_or((key, ""));
        let mut fields = match std::mem::replace(self, Yaml::Null) {
            Yaml::Map(fields) => fields,
            _ => Vec::new(),
        };
        if let Some(field) = fields.iter_mut().find(|field| field.name == name) {
            field.node.insert(rest, value);
        } else {
            let mut node = Yaml::Null;
            node.insert(rest, value);
            fields.push(Field { name: name.to_owned(), line: None, node });
        }
        *self = Yaml::Map(fields);
    }
}

/// Omits the content, because any node may hold a secret.
impl fmt::Debug for Yaml {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Yaml").finish_non_exhaustive()
    }
}

/// Returns `section.name`, or just `name` for the root section, whose key is empty.
pub(super) fn join_key(section: &str, name: &str) -> String {
    if section.is_empty() { name.to_owned() } else { format!("{section}.{name}") }
}

fn describe_error(error: serde_yaml_ng::Error) -> String {
    let message = error.to_string();
    let Some((_, cause)) = ERROR_HINTS.into_iter().find(|(pattern, _)| message.contains(pattern)) else {
        return message;
    };
    match error.location() {
        Some(location) => format!("line {}, column {}: {cause}", location.line(), location.column()),
        None => cause.to_owned(),
    }
}

/// First pass: reads the structure of the tree, leaving scalars empty.
#[derive(Clone, Copy)]
struct ShapeSeed<'a> {
    /// The memory address at which each source line begins, used to compute line numbers.
    lines: &'a [usize],
}

impl<'de> DeserializeSeed<'de> for ShapeSeed<'_> {
    type Value = Yaml;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Yaml, D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! visit_scalars {
    ($($method:ident($type:ty)),*) => {
        $(fn $method<E: de::Error>(self, _: $type) -> Result<Yaml, E> {
            Ok(Yaml::Scalar(String::new()))
        })*
    };
}

impl<'de> Visitor<'de> for ShapeSeed<'_> {
    type Value = Yaml;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("YAML")
    }

    visit_scalars!(visit_bool(bool), visit_f64(f64), visit_str(&str));
    visit_scalars!(visit_i64(i64), visit_u64(u64), visit_i128(i128), visit_u128(u128));

    fn visit_unit<E: de::Error>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Yaml, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Yaml::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Yaml, A::Error> {
        let mut fields = Vec::new();
        while let Some((name, line)) = access.next_key_seed(KeySeed { lines: self.lines })? {
            fields.push(Field { name, line, node: access.next_value_seed(self)? });
        }
        Ok(Yaml::Map(fields))
    }

    /// Ignores YAML tags, but rejects a tag without a value: it is probably an unquoted password starting with `!`.
    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Yaml, A::Error> {
        let (_, tagged) = access.variant::<IgnoredAny>()?;
        match tagged.newtype_variant_seed(self)? {
            Yaml::Null => Err(de::Error::custom(BARE_TAG_HINT)),
            node => Ok(node),
        }
    }
}

/// Reads a mapping key and its line number.
struct KeySeed<'a> {
    lines: &'a [usize],
}

impl<'de> DeserializeSeed<'de> for KeySeed<'_> {
    type Value = (String, Option<usize>);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for KeySeed<'_> {
    type Value = (String, Option<usize>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    /// The parser exposes no positions, but an unescaped name borrows from the source, so its address gives the line.
    fn visit_borrowed_str<E: de::Error>(self, name: &'de str) -> Result<Self::Value, E> {
        let line = self.lines.partition_point(|start| *start <= name.as_ptr().addr());
        Ok((name.to_owned(), Some(line)))
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok((name.to_owned(), None))
    }
}

/// Second pass: fills in the scalars of a tree that [`ShapeSeed`] has read from the same text.
struct ScalarSeed<'a>(&'a mut Yaml);

impl<'de> DeserializeSeed<'de> for ScalarSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.0 {
            Yaml::Null => IgnoredAny::deserialize(deserializer).map(|_| ()),
            Yaml::Scalar(text) => String::deserialize(deserializer).map(|value| *text = value),
            Yaml::List(_) => deserializer.deserialize_seq(self),
            Yaml::Map(_) => deserializer.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for ScalarSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the same YAML")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let Yaml::List(items) = self.0 else { return Ok(()) };
        for item in items {
            access.next_element_seed(ScalarSeed(item))?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let Yaml::Map(fields) = self.0 else { return Ok(()) };
        for field in fields {
            access.next_key::<IgnoredAny>()?;
            access.next_value_seed(ScalarSeed(&mut field.node))?;
        }
        Ok(())
    }
}
