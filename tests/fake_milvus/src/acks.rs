//! Says to the coordinator which parts of broadcasts the logs have, where a broadcast wants every node to say so. One
//! queue for all simulated nodes: a real node that dies leaves this to the next reader of the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use tokio::sync::mpsc;

use crate::limits;
use roost_core::cluster::peers::Peers;
use roost_core::pb::common::ImmutableMessage;
use roost_core::pb::streaming::BroadcastAckRequest;
use roost_core::pb::streaming::streaming_coord_broadcast_service_client::StreamingCoordBroadcastServiceClient;
use roost_core::process::backoff::Backoff;

/// Real nodes acknowledge in all their logs at once. One at a time would hold up every flush behind a busy catalogue.
const AT_ONCE: usize = 16;

/// Hands messages to the task that acknowledges them.
#[derive(Clone)]
pub struct Acks {
    queue: mpsc::Sender<Arc<ImmutableMessage>>,
}

impl Acks {
    /// `endpoints` are internal listeners of the coordinator's nodes. Must be called within a runtime.
    pub fn new(endpoints: Vec<String>, secret: Option<&str>) -> Self {
        let (queue, messages) = mpsc::channel(limits::STREAM_QUEUE);
        tokio::spawn(run(endpoints, Peers::new(secret), messages));
        Acks { queue }
    }

    /// Waits for a place in the queue.
    pub async fn acknowledge(&self, message: Arc<ImmutableMessage>) {
        // The task ends with the last handle.
        let _ = self.queue.send(message).await;
    }
}

async fn run(endpoints: Vec<String>, peers: Peers, mut messages: mpsc::Receiver<Arc<ImmutableMessage>>) {
    // The endpoint that answered last.
    let asked = AtomicUsize::new(0);
    let insist = |message: Arc<ImmutableMessage>| insist(&endpoints, &asked, &peers, message);
    futures::stream::poll_fn(|context| messages.poll_recv(context)).for_each_concurrent(AT_ONCE, insist).await;
}

async fn insist(endpoints: &[String], asked: &AtomicUsize, peers: &Peers, message: Arc<ImmutableMessage>) {
    let mut backoff = Backoff::new(limits::RETRY_MIN, limits::RETRY_MAX);
    loop {
        let turn = asked.load(Ordering::Relaxed);
        let Some(endpoint) = endpoints.get(turn % endpoints.len().max(1)) else { return };
        let Err(why) = acknowledge(peers, endpoint, &message).await else { return };
        tracing::debug!(endpoint, why, "cannot acknowledge a part of a broadcast");
        asked.store(turn.wrapping_add(1), Ordering::Relaxed);
        tokio::time::sleep(backoff.pause()).await;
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
