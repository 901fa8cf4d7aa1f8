//! A serde deserializer that builds a [`Config`] from a tree of strings. A setting's type and unit suffix determine how
//! its string is parsed, so the same syntax works in files, environment variables and flags.

use std::borrow::Cow;
use std::fmt;
use std::iter::Enumerate;
use std::slice::Iter;

use serde::de::value::StrDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::tree::{Field, Yaml, join_key};
use super::{Config, value};

/// The sections whose sizes and rates are in MiB.
const MIB_SECTIONS: [&str; 2] = ["quota.dml.", "quota.protections.disk."];

/// The kind of value that a key expects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum KeyKind {
    /// A section with these child keys.
    Section(&'static [&'static str]),
    /// A string, which is not parsed as YAML if it comes from an environment variable.
    Text,
    Other,
}

/// A value that is invalid for its key.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {reason}")]
pub(super) struct ReadError {
    pub(super) key: String,
    pub(super) reason: String,
    /// What the key expects, if the value has the wrong shape.
    pub(super) expected: KeyKind,
}

impl ReadError {
    /// Attaches `key`, unless the error already has a more specific key.
    fn with_key(self, key: &str) -> ReadError {
        if self.key.is_empty() { ReadError { key: key.to_owned(), ..self } } else { self }
    }
}

impl From<String> for ReadError {
    fn from(reason: String) -> Self {
        ReadError { key: String::new(), reason, expected: KeyKind::Other }
    }
}

impl de::Error for ReadError {
    fn custom<T: fmt::Display>(reason: T) -> Self {
        reason.to_string().into()
    }
}

pub(super) fn read(tree: &Yaml) -> Result<Config, ReadError> {
    Config::deserialize(Reader { key: "", node: tree })
}

/// Checks that a single value deserializes for its key.
pub(super) fn check(key: &str, value: Yaml) -> Result<(), ReadError> {
    let mut tree = Yaml::Null;
    tree.insert(key, value);
    match read(&tree) {
        Err(err) if err.key.starts_with(key) => Err(err),
        // Ignore errors of the parent section, which may be missing its other keys.
        _ => Ok(()),
    }
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    key: &'a str,
    node: &'a Yaml,
}

impl<'a> Reader<'a> {
    fn text(self, expected: KeyKind) -> Result<&'a str, ReadError> {
        let actual = match self.node {
            Yaml::Null => return Ok(""),
            Yaml::Scalar(text) => return Ok(text),
            Yaml::List(_) => "a list; a text that begins with [ needs quotes",
            Yaml::Map(_) => "a mapping; a text that begins with { or contains a colon needs quotes",
        };
        Err(ReadError { expected, ..ReadError::from(format!("expected one value, not {actual}")) })
    }

    fn integer(self, min: i128, max: i128) -> Result<i128, ReadError> {
        let text = self.text(KeyKind::Other)?;
        let number = match value::parse_int(text) {
            Ok(number) => number,
            Err(_) if self.key == "node.id" && text.trim().eq_ignore_ascii_case("auto") => 0,
            Err(_) if self.key.ends_with("_ms") => value::parse_duration_ms(text)?.into(),
            Err(_) if self.key.contains("_bytes") || self.key.ends_with("_length") => value::parse_bytes(text)?.into(),
            Err(reason) => return Err(reason.into()),
        };
        if number < min {
            return Err(format!("`{}` must be {min} or more", text.trim()).into());
        }
        if number > max {
            return Err(format!("`{}` must be at most {max}", text.trim()).into());
        }
        Ok(number)
    }

    fn number(self) -> Result<f64, ReadError> {
        let text = self.text(KeyKind::Other)?;
        let is_size = MIB_SECTIONS.iter().any(|section| self.key.starts_with(section));
        Ok(if is_size { value::parse_mib(text)? } else { value::parse_f64(text)? })
    }

    /// Reads a list. Also accepts a single item, a comma-separated string, or a string of inline YAML.
    fn items(self) -> Result<Vec<Yaml>, ReadError> {
        match self.node {
            Yaml::Null => Ok(Vec::new()),
            Yaml::List(items) => Ok(items.clone()),
            Yaml::Map(_) => Ok(vec![self.node.clone()]),
            Yaml::Scalar(text) if is_inline_yaml(text) => match Yaml::parse(text)? {
                Yaml::List(items) => Ok(items),
                item => Ok(vec![item]),
            },
            Yaml::Scalar(text) => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                Ok(items.map(|item| Yaml::Scalar(item.to_owned())).collect())
            }
        }
    }

    /// Reads a mapping. Also accepts a string of inline YAML.
    fn fields(self, expected: KeyKind) -> Result<Cow<'a, [Field]>, ReadError> {
        let not_map =
            || ReadError { expected, ..ReadError::from("expected a mapping, such as {name: value}".to_owned()) };
        let fields = match self.node {
            Yaml::Map(fields) => Cow::Borrowed(fields.as_slice()),
            Yaml::Scalar(text) if is_inline_yaml(text) => match Yaml::parse(text)? {
                Yaml::Map(fields) => Cow::Owned(fields),
                _ => return Err(not_map()),
            },
            _ => return Err(not_map()),
        };
        for (position, field) in fields.iter().enumerate() {
            if fields.iter().take(position).any(|earlier| earlier.name == field.name) {
                return Err(format!("`{}` is given twice", field.name).into());
            }
        }
        Ok(fields)
    }

    /// Returns the enum variant name that matches the value, ignoring case.
    fn variant(self, variants: &'static [&'static str]) -> Result<&'static str, ReadError> {
        let text = self.text(KeyKind::Other)?.trim();
        let variant = variants.iter().copied().find(|variant| variant.eq_ignore_ascii_case(text));
        variant.ok_or_else(|| format!("`{text}` is not one of `{}`", variants.join("`, `")).into())
    }
}

/// Whether a string looks like a YAML list or mapping. An IPv6 address also starts with `[`, but is excluded.
fn is_inline_yaml(text: &str) -> bool {
    let text = text.trim();
    let is_address = text.contains("]:") && !text.ends_with(']');
    text.starts_with(['[', '{']) && !is_address
}

macro_rules! integers {
    ($($method:ident => $visit:ident($type:ty)),*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
            visitor.$visit(self.integer(<$type>::MIN.into(), <$type>::MAX.into())? as $type)
        })*
    };
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        match self.node {
            Yaml::Null => visitor.visit_unit(),
            Yaml::Scalar(text) => visitor.visit_str(text),
            Yaml::List(_) => self.deserialize_seq(visitor),
            Yaml::Map(_) => self.deserialize_map(visitor),
        }
    }

    integers!(deserialize_u8 => visit_u8(u8), deserialize_u16 => visit_u16(u16), deserialize_u32 => visit_u32(u32));
    integers!(deserialize_u64 => visit_u64(u64), deserialize_i32 => visit_i32(i32), deserialize_i64 => visit_i64(i64));

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_bool(value::parse_bool(self.text(KeyKind::Other)?)?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_f64(self.number()?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_str(self.text(KeyKind::Text)?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        match self.node {
            Yaml::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let items = self.items()?;
        visitor.visit_seq(Items { key: self.key, rest: items.iter().enumerate() })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let fields = self.fields(KeyKind::Other)?;
        visitor.visit_map(Fields { key: self.key, rest: &fields })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        let fields = self.fields(KeyKind::Section(names))?;
        visitor.visit_map(Fields { key: self.key, rest: &fields })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        visitor.visit_enum(StrDeserializer::<ReadError>::new(self.variant(variants)?))
    }

    serde::forward_to_deserialize_any! {
        i8 i16 f32 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct Items<'a> {
    key: &'a str,
    rest: Enumerate<Iter<'a, Yaml>>,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = ReadError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, ReadError> {
        let Some((position, node)) = self.rest.next() else { return Ok(None) };
        let key = format!("{}[{position}]", self.key);
        seed.deserialize(Reader { key: &key, node }).map(Some).map_err(|err| err.with_key(&key))
    }
}

struct Fields<'a> {
    key: &'a str,
    rest: &'a [Field],
}

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = ReadError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ReadError> {
        let Some(field) = self.rest.first() else { return Ok(None) };
        seed.deserialize(StrDeserializer::<ReadError>::new(&field.name)).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ReadError> {
        let (field, rest) = self.rest.split_first().ok_or_else(|| "a value has no key".to_owned())?;
        self.rest = rest;
        let key = join_key(self.key, &field.name);
        seed.deserialize(Reader { key: &key, node: &field.node }).map_err(|err| err.with_key(&key))
    }
}
