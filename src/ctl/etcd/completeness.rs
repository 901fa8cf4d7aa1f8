//! Rejects a copy of Milvus' root path that would leave out metadata. Milvus would start on such a copy and lose rows.

use std::collections::BTreeSet;

use roost_migration::source::pages::{self, PageReader};
use roost_state_machine::pb::etcd::api::RangeRequest;
use roost_state_machine::state::streaming::quarantine::WOODPECKER_PREFIX;

use super::super::exit::CtlError;
use super::client::EtcdClient;
use super::digest::RangeDigest;

const STREAMING_NODE_META: &str = "/meta/streamingnode-meta/";

pub(super) async fn ensure_no_metadata_omitted(
    from: &mut EtcdClient,
    to: &mut EtcdClient,
    prefix: &str,
) -> Result<(), CtlError> {
    let reject = |reason: String| Err(CtlError::Failed(format!("{reason}. With --partial only '{prefix}' is copied")));
    let roots = find_root_paths(from, prefix).await?;
    for root in &roots {
        if !has_keys(from, &format!("{root}/meta/root-coord/")).await? {
            return reject(format!("{root} lacks Milvus' catalogue, which Roost keeps: use `roostctl export milvus`"));
        }
    }
    if roots.is_empty() || WOODPECKER_PREFIX.starts_with(prefix) {
        return Ok(());
    }
    let source = RangeDigest::compute(from, WOODPECKER_PREFIX.as_bytes(), 0).await?;
    if source.keys > 0 && source.hash() != RangeDigest::compute(to, WOODPECKER_PREFIX.as_bytes(), 0).await?.hash() {
        return reject(format!(
            "The Woodpecker WAL has keys outside the root path: first copy --prefix {WOODPECKER_PREFIX}"
        ));
    }
    Ok(())
}

/// Returns the root paths of the clusters whose streaming nodes have keys with this prefix.
async fn find_root_paths(client: &mut EtcdClient, prefix: &str) -> Result<BTreeSet<String>, CtlError> {
    let mut roots = BTreeSet::new();
    let mut pages = PageReader::new(prefix.as_bytes(), None, 0).without_values();
    while let Some(rows) = pages.next(client).await? {
        let keys = rows.iter().filter_map(|row| str::from_utf8(&row.key).ok());
        roots.extend(keys.filter_map(|key| Some(key.split_once(STREAMING_NODE_META)?.0.to_owned())));
    }
    Ok(roots)
}

async fn has_keys(client: &mut EtcdClient, prefix: &str) -> Result<bool, CtlError> {
    let (key, range_end) = pages::prefix_range(prefix.as_bytes());
    let request = RangeRequest { key, range_end, limit: 1, keys_only: true, ..RangeRequest::default() };
    Ok(!client.range(request).await?.kvs.is_empty())
}
