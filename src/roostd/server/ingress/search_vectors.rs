//! Counts the vectors of a search without decoding them, in a gRPC message or a REST body.

use std::fmt;

use roost_cluster::rpc::fields::{self, MalformedMessage};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Of HybridSearchRequest.
const REQUESTS_FIELD: u32 = 5;
/// `placeholder_group`, `nq`, `sub_reqs` and `ids` of SearchRequest.
const GROUP_FIELD: u32 = 6;
const NQ_FIELD: u32 = 12;
const PARTS_FIELD: u32 = 17;
const IDS_FIELD: u32 = 22;
/// `placeholder_group` of SubSearchRequest.
const PART_GROUP_FIELD: u32 = 2;
/// `placeholders` of a group, and `values` of a placeholder.
const PLACEHOLDERS_FIELD: u32 = 1;
const VALUES_FIELD: u32 = 3;
/// `int_id` and `str_id` of IDs, and `data` of either.
const INTEGERS_FIELD: u32 = 1;
const STRINGS_FIELD: u32 = 2;
const DATA_FIELD: u32 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SearchVectors {
    /// What query nodes search for, whatever `nq` says.
    pub carried: u64,
    /// The sum of `nq`, which a proxy's limiter believes.
    pub declared: u64,
    /// Those that a newer proxy finds where `nq` is left out.
    pub undeclared: u64,
}

impl SearchVectors {
    /// A negative `nq` counts as malformed, because it would refill the proxy's limiter.
    pub fn of_search(search: &[u8]) -> Result<Self, MalformedMessage> {
        let declared = u64::try_from(fields::integer(search, NQ_FIELD)?).map_err(|_| MalformedMessage)?;
        let own = group_vectors(search, GROUP_FIELD)? + sum(search, IDS_FIELD, count_keys)?;
        let parts = sum(search, PARTS_FIELD, |part| group_vectors(part, PART_GROUP_FIELD))?;
        Ok(SearchVectors { carried: own + parts, declared, undeclared: if declared == 0 { own } else { 0 } })
    }

    pub fn of_hybrid(hybrid: &[u8]) -> Result<Self, MalformedMessage> {
        let mut total = SearchVectors::default();
        for request in fields::occurrences(hybrid, REQUESTS_FIELD)? {
            let part = Self::of_search(request)?;
            total.carried += part.carried;
            total.undeclared += part.undeclared;
            // The proxy's sum would wrap around.
            total.declared =
                Some(total.declared + part.declared).filter(|nq| i64::try_from(*nq).is_ok()).ok_or(MalformedMessage)?;
        }
        Ok(total)
    }

    pub fn of_rest(body: &[u8]) -> Result<Self, MalformedMessage> {
        let RestVectors(carried) = serde_json::from_slice(body).map_err(|_| MalformedMessage)?;
        Ok(SearchVectors { carried, declared: 0, undeclared: carried })
    }
}

fn sum(
    message: &[u8],
    field: u32,
    count: impl Fn(&[u8]) -> Result<u64, MalformedMessage>,
) -> Result<u64, MalformedMessage> {
    fields::occurrences(message, field)?.into_iter().map(count).sum()
}

fn group_vectors(search: &[u8], field: u32) -> Result<u64, MalformedMessage> {
    sum(search, field, |group| sum(group, PLACEHOLDERS_FIELD, |placeholder| sum(placeholder, VALUES_FIELD, |_| Ok(1))))
}

/// A search by primary keys looks up one vector for each.
fn count_keys(ids: &[u8]) -> Result<u64, MalformedMessage> {
    let integers = |array: &[u8]| {
        // Each varint ends with its only byte below 128. A packed list begins with two that are no keys.
        let varints = array.iter().filter(|byte| **byte < 0x80).count() as u64;
        Ok(varints.saturating_sub(sum(array, DATA_FIELD, |_| Ok(2))?))
    };
    Ok(sum(ids, INTEGERS_FIELD, integers)? + sum(ids, STRINGS_FIELD, |array| sum(array, DATA_FIELD, |_| Ok(1)))?)
}

/// The number of vectors in the body of a search. As in Go, the case of keys does not matter.
struct RestVectors(u64);

impl<'de> Deserialize<'de> for RestVectors {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(RestVectors(0))
    }
}

impl<'de> Visitor<'de> for RestVectors {
    type Value = RestVectors;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a search")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<RestVectors, A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            self.0 += match key.to_ascii_lowercase().as_str() {
                "data" | "ids" => map.next_value::<Option<Vec<IgnoredAny>>>()?.map_or(0, |list| list.len() as u64),
                "search" => map.next_value::<Option<Vec<RestVectors>>>()?.iter().flatten().map(|part| part.0).sum(),
                _ => map.next_value::<IgnoredAny>().map(|_| 0)?,
            };
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roost_state_machine::pb::schema::{LongArray, StringArray};

    use super::*;

    fn repeated(field: u32, value: Vec<u8>, times: usize) -> Vec<u8> {
        let mut message = Vec::new();
        prost::encoding::bytes::encode_repeated(field, &vec![value; times], &mut message);
        message
    }

    fn group(field: u32, vectors: usize) -> Vec<u8> {
        repeated(field, repeated(PLACEHOLDERS_FIELD, repeated(VALUES_FIELD, vec![7], vectors), 1), 1)
    }

    fn with_nq(mut search: Vec<u8>, nq: i64) -> Vec<u8> {
        prost::encoding::int64::encode(NQ_FIELD, &nq, &mut search);
        search
    }

    #[test]
    fn every_vector_of_a_search_counts() {
        let count =
            |search: Vec<u8>| SearchVectors::of_search(&search).map(|it| [it.carried, it.declared, it.undeclared]);
        assert_eq!(count(group(GROUP_FIELD, 3)), Ok([3, 0, 3]));
        assert_eq!(count(with_nq(group(GROUP_FIELD, 3), 1)), Ok([3, 1, 0]));
        assert_eq!(count(repeated(PARTS_FIELD, group(PART_GROUP_FIELD, 3), 2)), Ok([6, 0, 0]));
        let integers = repeated(INTEGERS_FIELD, LongArray { data: (-1..299).collect() }.encode_to_vec(), 1);
        let strings = repeated(STRINGS_FIELD, StringArray { data: vec!["k".into(); 2] }.encode_to_vec(), 1);
        assert_eq!([integers, strings].map(|ids| count(repeated(IDS_FIELD, ids, 1)).unwrap()[0]), [300, 2]);
        assert_eq!(SearchVectors::of_hybrid(&repeated(REQUESTS_FIELD, group(GROUP_FIELD, 3), 2)).unwrap().carried, 6);
        let count = |body: &str| SearchVectors::of_rest(body.as_bytes()).unwrap().carried;
        assert_eq!(count(r#"{"collectionName": "c", "DATA": [[1, 2], [3, 4]], "ids": null}"#), 2);
        assert_eq!(count(r#"{"search": [{"data": [[1], [2]]}, {"data": ["a", "b"], "limit": 1}]}"#), 4);
    }

    #[test]
    fn no_number_of_vectors_is_negative() {
        assert_eq!(SearchVectors::of_search(&with_nq(Vec::new(), -1)), Err(MalformedMessage));
        let wrapping = repeated(REQUESTS_FIELD, with_nq(Vec::new(), i64::MAX), 2);
        assert_eq!(SearchVectors::of_hybrid(&wrapping), Err(MalformedMessage));
    }
}
