//! Acknowledges the broadcasts that a node reads from a WAL. As in Milvus, the node retries after any error, and stops
//! reading until the acknowledgement succeeds.

use std::sync::atomic::{AtomicUsize, Ordering};

use roost_cluster::peers::Peers;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::common::ImmutableMessage;
use roost_state_machine::pb::streaming::BroadcastAckRequest;
use roost_state_machine::pb::streaming::streaming_coord_broadcast_service_client::StreamingCoordBroadcastServiceClient;

use crate::limits;

pub struct BroadcastAcker {
    endpoints: Vec<String>,
    peers: Peers,
    /// The endpoint that responded last.
    endpoint_index: AtomicUsize,
}

impl BroadcastAcker {
    /// `endpoints` are the internal addresses of the Roost nodes.
    pub fn new(endpoints: Vec<String>, secret: Option<&str>) -> Self {
        BroadcastAcker { endpoints, peers: Peers::new(secret), endpoint_index: AtomicUsize::new(0) }
    }

    /// Retries until the coordinator accepts the acknowledgement.
    pub async fn acknowledge(&self, message: &ImmutableMessage) {
        let mut backoff = Backoff::new(limits::RETRY_MIN, limits::RETRY_MAX);
        loop {
            let index = self.endpoint_index.load(Ordering::Relaxed);
            let Some(endpoint) = self.endpoints.get(index % self.endpoints.len().max(1)) else { return };
            let Err(reason) = acknowledge(&self.peers, endpoint, message).await else { return };
            tracing::debug!(endpoint, reason, "cannot acknowledge a part of a broadcast");
            self.endpoint_index.store(index.wrapping_add(1), Ordering::Relaxed);
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

async fn acknowledge(peers: &Peers, endpoint: &str, message: &ImmutableMessage) -> Result<(), String> {
    let channel = peers.channel(endpoint).map_err(|error| error.to_string())?;
    let mut client = StreamingCoordBroadcastServiceClient::new(peers.authenticated(channel));
    let request = BroadcastAckRequest { message: Some(message.clone()), ..BroadcastAckRequest::default() };
    match tokio::time::timeout(limits::CALL_TIMEOUT, client.ack(request)).await {
        Err(_) => Err("no answer in time".to_owned()),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(status.to_string()),
    }
}
