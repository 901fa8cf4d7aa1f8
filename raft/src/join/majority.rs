//! Finds out whether a cluster runs without this node, so that the node may give up its disk.

use futures::future::join_all;

use super::calls::Caller;
use crate::network::{Dial, Secret};

/// Returns whether a node at one of these peer addresses leads, and has just been confirmed by a majority. Such a
/// leader has all acknowledged writes. The caller's own host must have stopped.
pub async fn majority_runs(list: &[String], dial: Dial, secret: Secret) -> bool {
    let caller = Caller { dial, secret };
    join_all(list.iter().map(|address| caller.has_quorum(address))).await.contains(&true)
}
