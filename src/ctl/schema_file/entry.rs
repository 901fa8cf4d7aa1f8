//! A schema file value with its location, so that every message can name the field and the key. Keys and enum names are
//! compared ignoring case and separators: `primary key`, `primary_key` and `primaryKey` are the same key.

use std::collections::BTreeMap;

use roost_config::value;
use serde_json::Value;

use super::syntax;

#[derive(Clone, Debug)]
pub struct SchemaEntry {
    /// The location for messages, such as `field title: params`. Empty for the whole file.
    pub path: String,
    pub value: Value,
}

/// A key's canonical name, followed by its aliases, separated by `|`.
pub type KeyAliases = &'static str;

fn normalize(word: &str) -> String {
    word.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

fn primary_name(names: KeyAliases) -> &'static str {
    names.split('|').next().unwrap_or(names)
}

/// Returns the canonical name of the key that `word` matches.
pub fn find_key(word: &str, keys: &[KeyAliases]) -> Option<&'static str> {
    let word = normalize(word);
    keys.iter().copied().find(|names| names.split('|').any(|name| normalize(name) == word)).map(primary_name)
}

pub fn join_keys(keys: &[KeyAliases]) -> String {
    keys.iter().copied().map(primary_name).collect::<Vec<_>>().join(", ")
}

/// Converts a value to a string, because Milvus stores numbers and booleans as strings.
pub fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

impl SchemaEntry {
    /// Prefixes a message with this value's location.
    pub fn message(&self, what: &str) -> String {
        if self.path.is_empty() { what.to_owned() } else { format!("{}: {what}", self.path) }
    }

    /// Returns an object's entries by canonical key. A null counts as a missing key. `hidden_keys` are accepted like
    /// `keys`, but error messages do not list them.
    pub fn object(
        &self,
        keys: &[KeyAliases],
        hidden_keys: &[KeyAliases],
    ) -> Result<BTreeMap<&'static str, SchemaEntry>, String> {
        let object = self.value.as_object().ok_or_else(|| self.message("expected an object in { }"))?;
        let mut entries: BTreeMap<&'static str, SchemaEntry> = BTreeMap::new();
        for (key, value) in object.iter().filter(|(_, value)| !value.is_null()) {
            let Some(name) = find_key(key, keys).or_else(|| find_key(key, hidden_keys)) else {
                return Err(self.message(&format!("unknown key {key}; known are {}", join_keys(keys))));
            };
            let entry = SchemaEntry { path: self.message(key), value: value.clone() };
            let existing = entries.entry(name).or_insert_with(|| entry.clone());
            if existing.value != entry.value {
                return Err(entry.message(&format!("contradicts {}", existing.path)));
            }
        }
        Ok(entries)
    }

    /// Returns the items of a list. Each item's path is `noun` followed by its name, or by its position if it has none.
    pub fn items(&self, noun: &str) -> Result<Vec<SchemaEntry>, String> {
        let items = self.value.as_array().ok_or_else(|| self.message("expected a list in [ ]"))?;
        let item = |(index, value): (usize, &Value)| {
            let name = ["name", "fieldName"].into_iter().find_map(|key| value.get(key)?.as_str());
            let name = name.map_or_else(|| format!("number {}", index + 1), str::to_owned);
            SchemaEntry { path: format!("{noun} {name}"), value: value.clone() }
        };
        Ok(items.iter().enumerate().map(item).collect())
    }

    pub fn text(&self) -> Result<String, String> {
        self.value.as_str().map(str::to_owned).ok_or_else(|| self.message("expected a text in quotes"))
    }

    /// Returns a string, number or boolean as a string.
    pub fn scalar(&self) -> Result<String, String> {
        if self.value.is_array() || self.value.is_object() {
            return Err(self.message("expected a single value"));
        }
        Ok(as_text(&self.value))
    }

    pub fn boolean(&self) -> Result<bool, String> {
        value::parse_bool(&self.scalar()?).map_err(|_| self.message(&format!("{} is not true or false", self.value)))
    }

    pub fn integer(&self) -> Result<i64, String> {
        let number = value::parse_int(&self.scalar()?).ok().and_then(|number| i64::try_from(number).ok());
        number.ok_or_else(|| self.message(&format!("{} is not a whole number", self.value)))
    }

    /// Returns the number of a protobuf enum variant, which the file gives by name or by number.
    pub fn enum_value(&self, name_of: fn(i32) -> Option<&'static str>) -> Result<i32, String> {
        let text = self.scalar()?;
        // Strip a Python qualifier, as in `DataType.INT64`.
        let name = normalize(text.rsplit('.').next().unwrap_or_default());
        let number = self.integer().ok();
        let variants: Vec<(i32, &str)> = (0..=255).filter_map(|id| Some((id, name_of(id)?))).collect();
        let variant = variants.iter().find(|(id, word)| number == Some(i64::from(*id)) || normalize(word) == name);
        variant.map(|(id, _)| *id).ok_or_else(|| {
            let names: Vec<&str> = variants.iter().map(|(_, word)| *word).collect();
            self.message(&format!("{text} is unknown; known are {}", names.join(", ")))
        })
    }

    /// Returns a list of names, or a single one.
    pub fn names(&self) -> Result<Vec<String>, String> {
        match &self.value {
            // Python's `json.dumps(default=str)` writes the lists in describe output as strings.
            Value::String(text) if text.starts_with('[') => {
                let list = syntax::parse_stringified(text).ok_or_else(|| self.message("expected a list in [ ]"))?;
                SchemaEntry { path: self.path.clone(), value: list }.names()
            }
            Value::String(name) => Ok(vec![name.clone()]),
            _ => self.items(&self.path)?.iter().map(SchemaEntry::text).collect(),
        }
    }

    /// Returns parameters, which are an object or a list of `{"key", "value"}`. A null counts as a missing key.
    pub fn pairs(&self) -> Result<BTreeMap<String, String>, String> {
        if let Some(object) = self.value.as_object() {
            let non_null = object.iter().filter(|(_, value)| !value.is_null());
            return Ok(non_null.map(|(key, value)| (key.trim().to_owned(), as_text(value))).collect());
        }
        let list = self.value.as_array().ok_or_else(|| self.message("expected an object in { }"))?;
        let mut pairs = BTreeMap::new();
        for pair in list {
            let entry = SchemaEntry { path: self.path.clone(), value: pair.clone() };
            let parts = entry.object(&["key", "value"], &[])?;
            let key = required(&parts, "key", self)?.text()?;
            // Milvus leaves an empty value out.
            let value = parts.get("value").map(|entry| as_text(&entry.value)).unwrap_or_default();
            if pairs.insert(key.trim().to_owned(), value).is_some() {
                return Err(self.message(&format!("the key {key} is given twice")));
            }
        }
        Ok(pairs)
    }
}

pub fn required<'a>(
    entries: &'a BTreeMap<&'static str, SchemaEntry>,
    key: &str,
    parent: &SchemaEntry,
) -> Result<&'a SchemaEntry, String> {
    entries.get(key).ok_or_else(|| parent.message(&format!("the key {key} is missing")))
}

pub fn text_or_empty(entries: &BTreeMap<&'static str, SchemaEntry>, key: &str) -> Result<String, String> {
    entries.get(key).map_or(Ok(String::new()), SchemaEntry::text)
}
