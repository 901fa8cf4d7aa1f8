//! Reads a [`Config`] from a tree of texts. A key's type and the unit in its name decide how its text is read, so every
//! setting accepts the same forms, wherever its value comes from.

use std::borrow::Cow;
use std::fmt;
use std::iter::Enumerate;
use std::slice::Iter;

use serde::de::value::StrDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::tree::{Field, Node, joined};
use super::{Config, value};

/// The sections whose sizes and rates are in MiB.
const IN_MEBIBYTES: [&str; 2] = ["quota.dml.", "quota.protections.disk."];

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    /// The keys with these names.
    Section(&'static [&'static str]),
    /// A text, which is not read as YAML if it comes from a variable.
    Text,
    Other,
}

/// A value that its key cannot hold.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {reason}")]
pub(super) struct Fault {
    pub(super) key: String,
    pub(super) reason: String,
    /// What the key holds, if the value has the wrong shape.
    pub(super) expected: Kind,
}

impl Fault {
    /// The innermost key stays.
    fn at(self, key: &str) -> Fault {
        if self.key.is_empty() { Fault { key: key.to_owned(), ..self } } else { self }
    }
}

impl From<String> for Fault {
    fn from(reason: String) -> Self {
        Fault { key: String::new(), reason, expected: Kind::Other }
    }
}

impl de::Error for Fault {
    fn custom<T: fmt::Display>(reason: T) -> Self {
        reason.to_string().into()
    }
}

pub(super) fn read(tree: &Node) -> Result<Config, Fault> {
    Config::deserialize(Reader { key: "", node: tree })
}

/// Reads one value alone.
pub(super) fn check(key: &str, value: Node) -> Result<(), Fault> {
    let mut tree = Node::Null;
    tree.insert(key, value);
    match read(&tree) {
        Err(fault) if fault.key.starts_with(key) => Err(fault),
        // The section above may miss its other keys.
        _ => Ok(()),
    }
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    key: &'a str,
    node: &'a Node,
}

impl<'a> Reader<'a> {
    fn text(self, expected: Kind) -> Result<&'a str, Fault> {
        let found = match self.node {
            Node::Null => return Ok(""),
            Node::Scalar(text) => return Ok(text),
            Node::List(_) => "a list; a text that begins with [ needs quotes",
            Node::Map(_) => "a mapping; a text that begins with { or contains a colon needs quotes",
        };
        Err(Fault { expected, ..Fault::from(format!("expected one value, not {found}")) })
    }

    fn integer(self, least: i128, most: i128) -> Result<i128, Fault> {
        let text = self.text(Kind::Other)?;
        let number = match value::integer(text) {
            Ok(number) => number,
            Err(_) if self.key == "node.id" && text.trim().eq_ignore_ascii_case("auto") => 0,
            Err(_) if self.key.ends_with("_ms") => value::duration_ms(text)?.into(),
            Err(_) if self.key.contains("_bytes") || self.key.ends_with("_length") => value::bytes(text)?.into(),
            Err(reason) => return Err(reason.into()),
        };
        if number < least {
            return Err(format!("`{}` must be {least} or more", text.trim()).into());
        }
        if number > most {
            return Err(format!("`{}` must be at most {most}", text.trim()).into());
        }
        Ok(number)
    }

    fn number(self) -> Result<f64, Fault> {
        let text = self.text(Kind::Other)?;
        let is_size = IN_MEBIBYTES.iter().any(|section| self.key.starts_with(section));
        Ok(if is_size { value::mebibytes(text)? } else { value::number(text)? })
    }

    /// A list may also be one item, items with commas, or YAML in a text.
    fn items(self) -> Result<Vec<Node>, Fault> {
        match self.node {
            Node::Null => Ok(Vec::new()),
            Node::List(items) => Ok(items.clone()),
            Node::Map(_) => Ok(vec![self.node.clone()]),
            Node::Scalar(text) if is_collection(text) => match Node::parse(text)? {
                Node::List(items) => Ok(items),
                item => Ok(vec![item]),
            },
            Node::Scalar(text) => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                Ok(items.map(|item| Node::Scalar(item.to_owned())).collect())
            }
        }
    }

    /// A mapping may also be YAML in a text.
    fn fields(self, expected: Kind) -> Result<Cow<'a, [Field]>, Fault> {
        let refused = || Fault { expected, ..Fault::from("expected a mapping, such as {name: value}".to_owned()) };
        let fields = match self.node {
            Node::Map(fields) => Cow::Borrowed(fields.as_slice()),
            Node::Scalar(text) if is_collection(text) => match Node::parse(text)? {
                Node::Map(fields) => Cow::Owned(fields),
                _ => return Err(refused()),
            },
            _ => return Err(refused()),
        };
        for (position, field) in fields.iter().enumerate() {
            if fields.iter().take(position).any(|earlier| earlier.name == field.name) {
                return Err(format!("`{}` is given twice", field.name).into());
            }
        }
        Ok(fields)
    }

    /// Returns the word of these that the text means, in any case.
    fn word(self, words: &'static [&'static str]) -> Result<&'static str, Fault> {
        let text = self.text(Kind::Other)?.trim();
        let word = words.iter().copied().find(|word| word.eq_ignore_ascii_case(text));
        word.ok_or_else(|| format!("`{text}` is not one of `{}`", words.join("`, `")).into())
    }
}

/// An IPv6 address begins with a bracket too.
fn is_collection(text: &str) -> bool {
    let text = text.trim();
    let is_address = text.contains("]:") && !text.ends_with(']');
    text.starts_with(['[', '{']) && !is_address
}

macro_rules! integers {
    ($($method:ident => $visit:ident($type:ty)),*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
            visitor.$visit(self.integer(<$type>::MIN.into(), <$type>::MAX.into())? as $type)
        })*
    };
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Fault;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        match self.node {
            Node::Null => visitor.visit_unit(),
            Node::Scalar(text) => visitor.visit_str(text),
            Node::List(_) => self.deserialize_seq(visitor),
            Node::Map(_) => self.deserialize_map(visitor),
        }
    }

    integers!(deserialize_u8 => visit_u8(u8), deserialize_u16 => visit_u16(u16), deserialize_u32 => visit_u32(u32));
    integers!(deserialize_u64 => visit_u64(u64), deserialize_i32 => visit_i32(i32), deserialize_i64 => visit_i64(i64));

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_bool(value::switch(self.text(Kind::Other)?)?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_f64(self.number()?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_str(self.text(Kind::Text)?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        match self.node {
            Node::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let items = self.items()?;
        visitor.visit_seq(Items { key: self.key, rest: items.iter().enumerate() })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let fields = self.fields(Kind::Other)?;
        visitor.visit_map(Fields { key: self.key, rest: &fields })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        let fields = self.fields(Kind::Section(names))?;
        visitor.visit_map(Fields { key: self.key, rest: &fields })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        words: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        visitor.visit_enum(StrDeserializer::<Fault>::new(self.word(words)?))
    }

    serde::forward_to_deserialize_any! {
        i8 i16 f32 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct Items<'a> {
    key: &'a str,
    rest: Enumerate<Iter<'a, Node>>,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Fault;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Fault> {
        let Some((position, node)) = self.rest.next() else { return Ok(None) };
        let key = format!("{}[{position}]", self.key);
        seed.deserialize(Reader { key: &key, node }).map(Some).map_err(|fault| fault.at(&key))
    }
}

struct Fields<'a> {
    key: &'a str,
    rest: &'a [Field],
}

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = Fault;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Fault> {
        let Some(field) = self.rest.first() else { return Ok(None) };
        seed.deserialize(StrDeserializer::<Fault>::new(&field.name)).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Fault> {
        let (field, rest) = self.rest.split_first().ok_or_else(|| "a value has no key".to_owned())?;
        self.rest = rest;
        let key = joined(self.key, &field.name);
        seed.deserialize(Reader { key: &key, node: &field.node }).map_err(|fault| fault.at(&key))
    }
}
