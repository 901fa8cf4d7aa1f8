//! Holds the vectors that a proxy does not count to their database's ceiling for searches. Every proxy believes the
//! request's `nq`. Most count nothing without it, as in REST v2, and those of Milvus 2.6 count no hybrid search.

use bytes::Bytes;
use roost_cluster::rpc::fields::{self, MalformedMessage};
use roost_milvus::access::rest_routes::RestRoute;
use roost_milvus::quota::SearchCeiling;
use roost_state_machine::error::Rejection;

use super::search_vectors::SearchVectors;
use super::state::Ingress;

const SEARCH_PATH: &str = "/milvus.proto.milvus.MilvusService/Search";
const HYBRID_SEARCH_PATH: &str = "/milvus.proto.milvus.MilvusService/HybridSearch";
/// A proxy refuses a search with more vectors, which must not stop its database for longer than one with this many.
const VECTORS_MAX: u64 = 16_384;

/// The whole of such a request must be read.
pub(super) fn is_search(path: &str) -> bool {
    path == SEARCH_PATH || path == HYBRID_SEARCH_PATH
}

/// Like [`is_search`]. REST v1 searches for one vector, which proxies count.
pub(super) fn is_rest_search(path: &str) -> bool {
    RestRoute::find(path).is_some_and(|route| !route.is_v1() && route.method.ends_with("Search"))
}

impl Ingress {
    /// Any other call passes.
    pub(super) fn admit_search(&self, path: &str, database: &str, body: &[u8]) -> Result<(), Rejection> {
        let Some(limiter) = self.clients.limiter.as_ref().filter(|_| is_search(path)) else { return Ok(()) };
        let is_hybrid = path == HYBRID_SEARCH_PATH;
        let count = if is_hybrid { SearchVectors::of_hybrid } else { SearchVectors::of_search };
        let vectors = fields::unframe(body).ok_or(MalformedMessage).and_then(count);
        // An SDK's ordinary search needs no look at its database.
        if !is_hybrid && vectors.is_ok_and(|vectors| vectors.carried <= vectors.declared) {
            return Ok(());
        }
        let Some(ceiling) = limiter.search_ceiling(database) else { return Ok(()) };
        uncounted(vectors, is_hybrid, ceiling)?.map_or(Ok(()), |vectors| limiter.admit_search(ceiling, vectors))
    }

    /// Any other request passes.
    pub(super) async fn admit_rest_search(&self, path: &str, database: &str, body: Bytes) -> Result<(), Rejection> {
        let Some(limiter) = self.clients.limiter.as_ref().filter(|_| is_rest_search(path)) else { return Ok(()) };
        let Some(ceiling) = limiter.search_ceiling(database) else { return Ok(()) };
        let is_hybrid = RestRoute::find(path).is_some_and(|route| route.method == "HybridSearch");
        let vectors = tokio::task::spawn_blocking(move || SearchVectors::of_rest(&body)).await;
        let vectors = vectors.unwrap_or(Err(MalformedMessage));
        uncounted(vectors, is_hybrid, ceiling)?.map_or(Ok(()), |vectors| limiter.admit_search(ceiling, vectors))
    }
}

/// Returns `None` if the proxy counts all vectors. A request that Roost cannot count fails, as a proxy might serve it.
fn uncounted(
    vectors: Result<SearchVectors, MalformedMessage>,
    is_hybrid: bool,
    ceiling: SearchCeiling,
) -> Result<Option<u64>, Rejection> {
    let SearchVectors { carried, declared, undeclared } =
        vectors.map_err(|_| Rejection::invalid("cannot count the vectors of the search, or its nq is negative"))?;
    if is_hybrid && !ceiling.counts_hybrid {
        return Ok(Some(carried.clamp(1, VECTORS_MAX)));
    }
    let counted = declared.saturating_add(if ceiling.counts_undeclared { undeclared } else { 0 });
    Ok(Some(carried.saturating_sub(counted).min(VECTORS_MAX)).filter(|vectors| *vectors > 0))
}
