//! Acknowledges the broadcasts that a node reads in a WAL. As in Milvus, the node repeats the call after any error, and
//! reads no further meanwhile.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits;
use roost_core::cluster::peers::Peers;
use roost_core::pb::common::ImmutableMessage;
use roost_core::pb::streaming::BroadcastAckRequest;
use roost_core::pb::streaming::streaming_coord_broadcast_service_client::StreamingCoordBroadcastServiceClient;
use roost_core::process::backoff::Backoff;

/// The client for acknowledgements.
pub struct Acks {
    endpoints: Vec<String>,
    peers: Peers,
    /// The endpoint that answered last.
    asked: AtomicUsize,
}

impl Acks {
    /// `endpoints` are internal listeners of the coordinator's nodes.
    pub fn new(endpoints: Vec<String>, secret: Option<&str>) -> Self {
        Acks { endpoints, peers: Peers::new(secret), asked: AtomicUsize::new(0) }
    }

    /// Returns when the coordinator has accepted it.
    pub async fn acknowledge(&self, message: &ImmutableMessage) {
        let mut backoff = Backoff::new(limits::RETRY_MIN, limits::RETRY_MAX);
        loop {
            let turn = self.asked.load(Ordering::Relaxed);
            let Some(endpoint) = self.endpoints.get(turn % self.endpoints.len().max(1)) else { return };
            let Err(why) = acknowledge(&self.peers, endpoint, message).await else { return };
            tracing::debug!(endpoint, why, "cannot acknowledge a part of a broadcast");
            self.asked.store(turn.wrapping_add(1), Ordering::Relaxed);
            tokio::time::sleep(backoff.pause()).await;
        }
    }
}

async fn acknowledge(peers: &Peers, endpoint: &str, message: &ImmutableMessage) -> Result<(), String> {
    let channel = peers.channel(endpoint).map_err(|error| error.to_string())?;
    let mut client = StreamingCoordBroadcastServiceClient::new(peers.authenticated(channel));
    let request = BroadcastAckRequest { message: Some(message.clone()), ..BroadcastAckRequest::default() };
    match tokio::time::timeout(limits::CALL_WAIT, client.ack(request)).await {
        Err(_) => Err("no answer in time".to_owned()),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(status.to_string()),
    }
}
