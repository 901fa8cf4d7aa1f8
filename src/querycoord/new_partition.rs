//! Tells when a new partition may take rows: when no search skips it without an error. That is soon, or when the
//! delegators that lack it are no longer published.

use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_state_machine::pb::store::Serving;
use roost_state_machine::state::View;

use super::QueryCoord;
use crate::limits;

const RECHECK_DELAY: Duration = Duration::from_millis(200);

impl QueryCoord {
    /// Must run on the leader.
    pub async fn wait_until_writable(&self, collection: i64, partition: i64) {
        let is_unserved =
            || self.metastore.local_view().and_then(|view| Ok(is_unserved(&view, collection, partition)?));
        // An error ends this node's term.
        while is_unserved().unwrap_or(true) && !self.is_required(collection, partition).await.unwrap_or(false) {
            self.serving.cache.wait(Instant::now() + RECHECK_DELAY, || !is_unserved().unwrap_or(true)).await;
        }
        // Such a proxy may use a delegator that is no longer published.
        while self.proxies.wait_for_removals(Instant::now() + limits::QUERY_RPC_TIMEOUT).await.is_some() {
            tokio::time::sleep(RECHECK_DELAY).await;
        }
    }

    async fn is_required(&self, collection: i64, partition: i64) -> Result<bool, CallError> {
        Ok(self.serving.with_state(move |state| state.requires_partition(collection, partition)).await??)
    }
}

fn is_unserved(view: &View<'_>, collection: i64, partition: i64) -> io::Result<bool> {
    let is_wanted = view.load(collection)?.is_some_and(|load| load.includes(partition));
    Ok(is_wanted && view.has_partition(collection, partition)? && may_be_skipped(&view.serving(collection)?, partition))
}

/// An unserviceable delegator counts, because it can recover without a new target.
fn may_be_skipped(serving: &Serving, partition: i64) -> bool {
    let is_published = serving.replicas.iter().any(|replica| !replica.delegators.is_empty());
    is_published && serving.partitions.binary_search(&partition).is_err()
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::store::{Delegator, ServingReplica};

    use super::*;

    #[test]
    fn any_published_delegator_may_skip_an_unrecorded_partition() {
        let replica = ServingReplica { delegators: vec![Delegator::default()], ..Default::default() };
        let serving = Serving { partitions: vec![1], replicas: vec![replica], ..Default::default() };
        assert!(may_be_skipped(&serving, 2) && !may_be_skipped(&serving, 1));
        assert!(!may_be_skipped(&Serving { replicas: Vec::new(), ..serving }, 2));
    }
}
