//! A value of a schema file together with its place, so that every message names the field and the key. Keys and the
//! words of enums are compared without case and separators: `primary key`, `primary_key` and `primaryKey` are one key.

use std::collections::BTreeMap;

use serde_json::Value;

use super::syntax;
use roost_core::config::value;

/// The remarks about a file that do not stop the command.
#[derive(Debug, Default)]
pub struct Remarks {
    /// Roost 0.2 accepted this file, so it must go on working.
    pub is_lenient: bool,
    pub warnings: Vec<String>,
}

impl Remarks {
    /// Refuses a word that cannot have an effect, or only warns if the file has to be accepted.
    pub fn refuse(&mut self, why: String) -> Result<(), String> {
        if !self.is_lenient {
            return Err(why);
        }
        self.warnings.push(why);
        Ok(())
    }
}

#[derive(Clone, Debug)]
pub struct Entry {
    /// Such as `field title: params`; empty for the whole file.
    pub place: String,
    pub value: Value,
}

/// A key's name in Roost's form, and then its other names, separated by `|`.
pub type Names = &'static str;

fn folded(word: &str) -> String {
    word.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

fn first(names: Names) -> &'static str {
    names.split('|').next().unwrap_or(names)
}

/// Returns Roost's name for a word.
pub fn known(word: &str, among: &[Names]) -> Option<&'static str> {
    let word = folded(word);
    among.iter().copied().find(|names| names.split('|').any(|name| folded(name) == word)).map(first)
}

pub fn listed(among: &[Names]) -> String {
    among.iter().copied().map(first).collect::<Vec<_>>().join(", ")
}

/// Converts a value to text: Milvus stores numbers and switches as text.
pub fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

impl Entry {
    /// Returns a sentence about this value.
    pub fn says(&self, what: &str) -> String {
        if self.place.is_empty() { what.to_owned() } else { format!("{}: {what}", self.place) }
    }

    /// Returns the values of an object by Roost's names of their keys. A null counts as a missing key.
    /// Errors list the `shown` keys, but not the `others`.
    pub fn object(
        &self,
        shown: &[Names],
        others: &[Names],
        remarks: &mut Remarks,
    ) -> Result<BTreeMap<&'static str, Entry>, String> {
        let object = self.value.as_object().ok_or_else(|| self.says("expected an object in { }"))?;
        let mut found: BTreeMap<&'static str, Entry> = BTreeMap::new();
        for (key, value) in object.iter().filter(|(_, value)| !value.is_null()) {
            let Some(name) = known(key, shown).or_else(|| known(key, others)) else {
                remarks.refuse(self.says(&format!("unknown key {key}; known are {}", listed(shown))))?;
                continue;
            };
            let entry = Entry { place: self.says(key), value: value.clone() };
            let earlier = found.entry(name).or_insert_with(|| entry.clone());
            if earlier.value != entry.value {
                remarks.refuse(entry.says(&format!("contradicts {}", earlier.place)))?;
            }
        }
        Ok(found)
    }

    /// Returns the items of a list. The place of each is `noun` with its name, or else its position.
    pub fn items(&self, noun: &str) -> Result<Vec<Entry>, String> {
        let items = self.value.as_array().ok_or_else(|| self.says("expected a list in [ ]"))?;
        let item = |(index, value): (usize, &Value)| {
            let name = ["name", "fieldName"].into_iter().find_map(|key| value.get(key)?.as_str());
            let name = name.map_or_else(|| format!("number {}", index + 1), str::to_owned);
            Entry { place: format!("{noun} {name}"), value: value.clone() }
        };
        Ok(items.iter().enumerate().map(item).collect())
    }

    pub fn text(&self) -> Result<String, String> {
        self.value.as_str().map(str::to_owned).ok_or_else(|| self.says("expected a text in quotes"))
    }

    /// Returns a text, a number or a switch as text.
    pub fn scalar(&self) -> Result<String, String> {
        if self.value.is_array() || self.value.is_object() {
            return Err(self.says("expected a single value"));
        }
        Ok(as_text(&self.value))
    }

    pub fn switch(&self) -> Result<bool, String> {
        value::switch(&self.scalar()?).map_err(|_| self.says(&format!("{} is not true or false", self.value)))
    }

    pub fn integer(&self) -> Result<i64, String> {
        let number = value::integer(&self.scalar()?).ok().and_then(|number| i64::try_from(number).ok());
        number.ok_or_else(|| self.says(&format!("{} is not a whole number", self.value)))
    }

    /// Returns the number of an enum's word, which is given by its name or its number.
    pub fn word(&self, name_of: fn(i32) -> Option<&'static str>) -> Result<i32, String> {
        let text = self.scalar()?;
        // `DataType.INT64`
        let name = folded(text.rsplit('.').next().unwrap_or_default());
        let number = self.integer().ok();
        let words: Vec<(i32, &str)> = (0..=255).filter_map(|own| Some((own, name_of(own)?))).collect();
        let found = words.iter().find(|(own, word)| number == Some(i64::from(*own)) || folded(word) == name);
        found.map(|(own, _)| *own).ok_or_else(|| {
            let names: Vec<&str> = words.iter().map(|(_, word)| *word).collect();
            self.says(&format!("{text} is unknown; known are {}", names.join(", ")))
        })
    }

    /// Returns a list of names, or a single one.
    pub fn names(&self) -> Result<Vec<String>, String> {
        match &self.value {
            // Python's `json.dumps(default=str)` writes the lists of a description as text.
            Value::String(text) if text.starts_with('[') => {
                let list = syntax::parse(text).map_err(|_| self.says("expected a list in [ ]"))?;
                Entry { place: self.place.clone(), value: list.value }.names()
            }
            Value::String(name) => Ok(vec![name.clone()]),
            _ => self.items(&self.place)?.iter().map(Entry::text).collect(),
        }
    }

    /// Returns parameters, which are an object or a list of `{"key", "value"}`. A null counts as a missing key.
    pub fn pairs(&self) -> Result<BTreeMap<String, String>, String> {
        if let Some(object) = self.value.as_object() {
            let given = object.iter().filter(|(_, value)| !value.is_null());
            return Ok(given.map(|(key, value)| (key.trim().to_owned(), as_text(value))).collect());
        }
        let list = self.value.as_array().ok_or_else(|| self.says("expected an object in { }"))?;
        let mut pairs = BTreeMap::new();
        for pair in list {
            let entry = Entry { place: self.place.clone(), value: pair.clone() };
            let parts = entry.object(&["key", "value"], &[], &mut Remarks::default())?;
            let key = required(&parts, "key", self)?.text()?;
            // Milvus leaves an empty value out.
            let value = parts.get("value").map(|entry| as_text(&entry.value)).unwrap_or_default();
            if pairs.insert(key.trim().to_owned(), value).is_some() {
                return Err(self.says(&format!("the key {key} is given twice")));
            }
        }
        Ok(pairs)
    }
}

pub fn required<'a>(found: &'a BTreeMap<&'static str, Entry>, key: &str, of: &Entry) -> Result<&'a Entry, String> {
    found.get(key).ok_or_else(|| of.says(&format!("the key {key} is missing")))
}

/// Returns a text that may be missing.
pub fn text_or_empty(found: &BTreeMap<&'static str, Entry>, key: &str) -> Result<String, String> {
    found.get(key).map_or(Ok(String::new()), Entry::text)
}
