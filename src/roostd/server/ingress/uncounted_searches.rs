//! Holds the searches that a proxy of Milvus 2.6 does not count to their database's ceiling: hybrid searches, those of
//! REST v2, and those whose request does not state its number of vectors.

use std::fmt;

use bytes::Bytes;
use roost_cluster::rpc::fields::{self, MalformedMessage};
use roost_milvus::access::rest_routes::RestRoute;
use roost_state_machine::error::Rejection;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::state::Ingress;

const SEARCH_PATH: &str = "/milvus.proto.milvus.MilvusService/Search";
const HYBRID_SEARCH_PATH: &str = "/milvus.proto.milvus.MilvusService/HybridSearch";
/// Field numbers: `requests` of HybridSearchRequest, `placeholder_group` and `nq` of SearchRequest, `placeholders` of
/// that group, and `values` of a placeholder.
const REQUESTS_FIELD: u32 = 5;
const GROUP_FIELD: u32 = 6;
const NQ_FIELD: u32 = 12;
const PLACEHOLDERS_FIELD: u32 = 1;
const VALUES_FIELD: u32 = 3;
/// A proxy refuses a search with more vectors, which must not stop its database for longer than one with this many.
const VECTORS_MAX: u64 = 16_384;

impl Ingress {
    /// Any other call passes.
    pub(super) fn admit_search(&self, path: &str, database: &str, body: &[u8]) -> Result<(), Rejection> {
        let (Some(limiter), Some(message)) = (&self.clients.limiter, fields::unframe(body)) else { return Ok(()) };
        let is_uncounted = match path {
            SEARCH_PATH => fields::integer(message, NQ_FIELD).is_ok_and(|nq| nq <= 0),
            _ => path == HYBRID_SEARCH_PATH,
        };
        let Some(ceiling) = is_uncounted.then(|| limiter.search_ceiling(database)).flatten() else { return Ok(()) };
        let vectors = if path == SEARCH_PATH { search_vectors(message) } else { hybrid_vectors(message) };
        limiter.admit_search(ceiling, vectors.unwrap_or(1).min(VECTORS_MAX))
    }

    /// Any other request passes.
    pub(super) async fn admit_rest_search(&self, path: &str, database: &str, body: Bytes) -> Result<(), Rejection> {
        let is_uncounted =
            RestRoute::find(path).is_some_and(|route| !route.is_v1() && route.method.ends_with("Search"));
        let Some(limiter) = self.clients.limiter.as_ref().filter(|_| is_uncounted) else { return Ok(()) };
        let Some(ceiling) = limiter.search_ceiling(database) else { return Ok(()) };
        let count = move || serde_json::from_slice(&body).map_or(1, |RestVectors(vectors)| vectors);
        limiter.admit_search(ceiling, tokio::task::spawn_blocking(count).await.unwrap_or(1).min(VECTORS_MAX))
    }
}

fn search_vectors(search: &[u8]) -> Result<u64, MalformedMessage> {
    let placeholders = fields::occurrences(fields::field(search, GROUP_FIELD).unwrap_or_default(), PLACEHOLDERS_FIELD)?;
    placeholders.into_iter().map(|values| Ok(fields::occurrences(values, VALUES_FIELD)?.len() as u64)).sum()
}

fn hybrid_vectors(hybrid: &[u8]) -> Result<u64, MalformedMessage> {
    fields::occurrences(hybrid, REQUESTS_FIELD)?.into_iter().map(search_vectors).sum()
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
    use super::*;

    fn repeated(field: u32, value: Vec<u8>, times: usize) -> Vec<u8> {
        let mut message = Vec::new();
        prost::encoding::bytes::encode_repeated(field, &vec![value; times], &mut message);
        message
    }

    #[test]
    fn every_vector_of_a_search_counts() {
        let search = repeated(GROUP_FIELD, repeated(PLACEHOLDERS_FIELD, repeated(VALUES_FIELD, vec![7], 3), 1), 1);
        assert_eq!(search_vectors(&search), Ok(3));
        assert_eq!(hybrid_vectors(&repeated(REQUESTS_FIELD, search, 2)), Ok(6));
        let count = |body| serde_json::from_str::<RestVectors>(body).unwrap().0;
        assert_eq!(count(r#"{"collectionName": "c", "DATA": [[1, 2], [3, 4]], "ids": null}"#), 2);
        assert_eq!(count(r#"{"search": [{"data": [[1], [2]]}, {"data": ["a", "b"], "limit": 1}]}"#), 4);
    }
}
