//! Refuses a copy of Milvus' root path that would be no whole cluster. Milvus would start on it, and lose rows.

use std::collections::BTreeSet;

use roost_core::pb::etcd::api::RangeRequest;
use roost_core::state::quarantine::WOODPECKER;

use super::super::exit::Failure;
use super::pages::{self, Digest, Pages};
use super::store::Store;

const OF_STREAMING_NODES: &str = "/meta/streamingnode-meta/";

pub(super) async fn check(from: &mut Store, to: &mut Store, prefix: &str) -> Result<(), Failure> {
    let refused = |why: String| Err(Failure::Failed(format!("{why}. With --partial only '{prefix}' is copied")));
    let roots = roots_below(from, prefix).await?;
    for root in &roots {
        if !has_keys(from, &format!("{root}/meta/root-coord/")).await? {
            return refused(format!("{root} lacks Milvus' catalogue, which Roost keeps: use `roostctl export milvus`"));
        }
    }
    if roots.is_empty() || WOODPECKER.starts_with(prefix) {
        return Ok(());
    }
    let source = Digest::of(from, WOODPECKER.as_bytes(), 0).await?;
    if source.keys > 0 && source.hash() != Digest::of(to, WOODPECKER.as_bytes(), 0).await?.hash() {
        return refused(format!("Woodpecker's log has keys outside the root path: first copy --prefix {WOODPECKER}"));
    }
    Ok(())
}

/// Returns the root paths of the clusters whose streaming nodes have keys with this prefix.
async fn roots_below(store: &mut Store, prefix: &str) -> Result<BTreeSet<String>, Failure> {
    let (mut roots, mut pages) = (BTreeSet::new(), Pages::new(prefix.as_bytes(), None, 0).without_values());
    loop {
        let rows = pages.next(store).await?;
        if rows.is_empty() {
            return Ok(roots);
        }
        let keys = rows.iter().filter_map(|row| str::from_utf8(&row.key).ok());
        roots.extend(keys.filter_map(|key| Some(key.split_once(OF_STREAMING_NODES)?.0.to_owned())));
    }
}

async fn has_keys(store: &mut Store, prefix: &str) -> Result<bool, Failure> {
    let (key, range_end) = pages::bounds(prefix.as_bytes());
    let request = RangeRequest { key, range_end, limit: 1, keys_only: true, ..RangeRequest::default() };
    Ok(!store.range(request).await?.kvs.is_empty())
}
