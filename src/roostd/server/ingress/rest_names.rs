//! Reads from a REST request the names that its authorization needs, and skips all else, such as rows. Go's JSON
//! decoder ignores the case of keys and merges repeated ones, so a request that it could read differently is refused.

use std::collections::BTreeMap;
use std::fmt;

use axum::extract::Query;
use http::Uri;
use serde::de::{Error, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

const KEYS: [&str; 11] = [
    "aliasName",
    "collectionName",
    "dbName",
    "jobId",
    "newCollectionName",
    "newDbName",
    "roleName",
    "sourceCollectionName",
    "sourceDbName",
    "targetDbName",
    "userName",
];
/// Far more than any name has. It bounds the copies that a check makes.
const TEXT_BYTES_MAX: usize = 4096;

/// The values of [`KEYS`].
#[derive(Debug, Default)]
pub(super) struct RestNames(BTreeMap<&'static str, String>);

impl RestNames {
    /// As in a proxy, the first of repeated parameters counts.
    pub(super) fn from_query(uri: &Uri) -> Result<Self, String> {
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(|error| error.to_string())?;
        let first =
            |key: &'static str| pairs.iter().find(|(name, _)| name == key).map(|(_, value)| (key, value.clone()));
        Ok(RestNames(KEYS.into_iter().filter_map(first).collect()))
    }

    /// A missing key and `null` give an empty name.
    pub(super) fn get(&self, key: &str) -> String {
        self.0.get(key).cloned().unwrap_or_default()
    }
}

impl<'de> Deserialize<'de> for RestNames {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(RestNames::default())
    }
}

impl<'de> Visitor<'de> for RestNames {
    type Value = RestNames;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<RestNames, A::Error> {
        while let Some(ShortText(key)) = map.next_key()? {
            // Go takes some other letters for ASCII ones.
            if !key.is_ascii() {
                return Err(Error::custom("its keys must be ASCII"));
            }
            let Some(known) = KEYS.into_iter().find(|known| known.eq_ignore_ascii_case(&key)) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let ShortText(value) = map.next_value()?;
            if self.0.insert(known, value).is_some() {
                return Err(Error::duplicate_field(known));
            }
        }
        Ok(self)
    }
}

/// A string, `null`, or an integer, which some routes take as the id of a job.
struct ShortText(String);

impl<'de> Deserialize<'de> for ShortText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ShortTextVisitor).map(ShortText)
    }
}

struct ShortTextVisitor;

impl Visitor<'_> for ShortTextVisitor {
    type Value = String;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a name of at most {TEXT_BYTES_MAX} bytes")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        if text.len() > TEXT_BYTES_MAX { Err(E::invalid_length(text.len(), &self)) } else { Ok(text.to_owned()) }
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_unit<E: Error>(self) -> Result<String, E> {
        Ok(String::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_go_reads_them_or_refused() {
        let read = |body: &str| serde_json::from_str::<RestNames>(body);
        let names = read(r#"{"data": [{"dbName": "x"}], "COLLECTIONNAME": "a", "dbName": null, "jobID": 7}"#).unwrap();
        assert_eq!(["collectionName", "dbName", "jobId"].map(|key| names.get(key)), ["a", "", "7"]);
        let long = format!(r#"{{"dbName": "{}"}}"#, "a".repeat(TEXT_BYTES_MAX + 1));
        for body in [
            r#"{"dbName": "a", "dbName": null}"#,
            r#"{"dbName": "a", "\u0064bname": "b"}"#,
            r#"{"aliaſName": "a"}"#,
            r#"{"dbName": ["a"]}"#,
            "{} {}",
            long.as_str(),
        ] {
            assert!(read(body).is_err(), "{body}");
        }
    }
}
