//! Checks whether the cluster has a quorum without this node, so that the node may discard its disk.

use futures::future::join_all;

use super::rpc::JoinRpcClient;
use crate::network::{Dialer, SharedSecret};

/// Returns whether a node at one of these peer addresses is a leader that a majority has just confirmed. That leader
/// has all acknowledged writes. The caller's own host must be stopped.
pub async fn has_live_quorum(addresses: &[String], dial: Dialer, secret: SharedSecret) -> bool {
    let client = JoinRpcClient { dial, secret };
    join_all(addresses.iter().map(|address| client.has_quorum(address))).await.contains(&true)
}
