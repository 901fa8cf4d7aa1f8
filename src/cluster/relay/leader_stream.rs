//! The relay stream from this node to one leader. It is closed when the gRPC stream ends, or when another leader is
//! elected, because a dead or isolated leader may never respond. All pending requests then fail.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt;
use parking_lot::Mutex;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::limits;
use roost_state_machine::pb::relay::relay_client::RelayClient;
use roost_state_machine::pb::relay::{Request, RequestBatch, Response, ResponseBatch, response};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::metadata::AsciiMetadataValue;

use super::batcher::Batcher;
use crate::peers::{CLUSTER_KEY, Peers};
use crate::raft_node::RaftNode;
use crate::retry::{self, AttemptOutcome};

/// The leader's response to one request, or else whether the request may have been executed.
type RelayResult = Result<Response, AttemptOutcome>;

pub(super) struct LeaderStream {
    /// The node that led when the stream was opened.
    pub leader: u64,
    /// The unsent requests.
    queue: Arc<Batcher<Request>>,
    state: Mutex<StreamState>,
}

#[derive(Default)]
struct StreamState {
    last_id: u64,
    waiters: HashMap<u64, oneshot::Sender<RelayResult>>,
    closed_at: Option<Instant>,
}

impl LeaderStream {
    /// Starts to connect to `leader`, whose peer listener is at `address`.
    pub fn start(leader: u64, address: String, raft: Arc<dyn RaftNode>, peers: Arc<Peers>) -> Arc<Self> {
        let stream = Arc::new(LeaderStream { leader, queue: Batcher::new(), state: Mutex::default() });
        let guard = StreamGuard { stream: stream.clone(), sent_outcome: AttemptOutcome::Unknown };
        tokio::spawn(run(guard, address, raft, peers));
        stream
    }

    pub fn closed_at(&self) -> Option<Instant> {
        self.state.lock().closed_at
    }

    /// Assigns an id to the request and queues it. Dropping the returned handle cancels the request.
    pub fn send(self: &Arc<Self>, mut request: Request) -> Result<PendingRequest, AttemptOutcome> {
        let (tx, rx) = oneshot::channel();
        let mut state = self.state.lock();
        if state.closed_at.is_some() {
            return Err(AttemptOutcome::NotExecuted);
        }
        state.last_id += 1;
        let id = state.last_id;
        state.waiters.insert(id, tx);
        drop(state);
        request.id = id;
        self.queue.push([(id, request)]);
        Ok(PendingRequest { stream: self.clone(), id, rx, done: false })
    }

    /// Returns the number of pending requests, and how many of them are still unsent.
    #[cfg(test)]
    pub fn pending_and_unsent(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.waiters.len(), self.queue.backlog().0)
    }

    fn dispatch(&self, batch: ResponseBatch) {
        let mut state = self.state.lock();
        for response in batch.responses {
            let Some(waiter) = state.waiters.remove(&response.id) else { continue };
            let _ = waiter.send(Ok(response));
        }
    }

    /// Fails all pending requests: unsent ones as not executed, and sent ones with `sent_outcome`.
    fn close(&self, sent_outcome: AttemptOutcome) {
        let mut state = self.state.lock();
        state.closed_at = Some(Instant::now());
        for (id, waiter) in state.waiters.drain() {
            let outcome = if self.queue.remove(id) { AttemptOutcome::NotExecuted } else { sent_outcome };
            let _ = waiter.send(Err(outcome));
        }
        self.queue.close();
    }
}

/// A request in flight.
pub(super) struct PendingRequest {
    stream: Arc<LeaderStream>,
    id: u64,
    rx: oneshot::Receiver<RelayResult>,
    done: bool,
}

impl PendingRequest {
    pub async fn wait(mut self, deadline: Instant) -> Result<response::Kind, AttemptOutcome> {
        match tokio::time::timeout_at(deadline.into(), &mut self.rx).await {
            Ok(result) => {
                self.done = true;
                let response = result.unwrap_or(Err(AttemptOutcome::Unknown))?;
                trace::with_timeline(|timeline| timeline.add_leader_time(CallPhase::Commit, response.commit_us));
                // A response of a kind that this version does not support means that the outcome is unknown.
                response.kind.ok_or(AttemptOutcome::Unknown)
            }
            Err(_) if self.stream.queue.remove(self.id) => Err(AttemptOutcome::NotExecuted),
            Err(_) => Err(AttemptOutcome::Unknown),
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        self.stream.queue.remove(self.id);
        self.stream.state.lock().waiters.remove(&self.id);
    }
}

/// Closes the stream when its task ends, for whatever reason.
struct StreamGuard {
    stream: Arc<LeaderStream>,
    sent_outcome: AttemptOutcome,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.stream.close(self.sent_outcome);
    }
}

async fn run(mut guard: StreamGuard, address: String, raft: Arc<dyn RaftNode>, peers: Arc<Peers>) {
    let stream = guard.stream.clone();
    tokio::select! {
        result = drive_stream(&stream, &address, &raft, &peers) => {
            let reason = match result {
                Ok(()) => "closed by the leader".to_owned(),
                Err(status) => {
                    // The secret check or the service rejected the stream before reading any request.
                    if retry::retry_hint(status.metadata().as_ref()) == Some(AttemptOutcome::NotExecuted) {
                        guard.sent_outcome = AttemptOutcome::NotExecuted;
                    }
                    status.message().to_owned()
                }
            };
            tracing::debug!(leader = stream.leader, address, reason, "stream to the leader ended");
        }
        () = wait_leader_change(&raft, stream.leader) => {}
    }
}

/// Sends requests and dispatches responses until the stream ends.
async fn drive_stream(
    stream: &LeaderStream,
    address: &str,
    raft: &Arc<dyn RaftNode>,
    peers: &Peers,
) -> Result<(), Status> {
    let channel = peers.channel(address).map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = RelayClient::new(peers.authenticated(channel))
        .max_decoding_message_size(limits::RELAY_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::RELAY_MESSAGE_BYTES_MAX);
    let mut request = tonic::Request::new(stream.queue.messages().map(|requests| RequestBatch { requests }));
    let cluster = AsciiMetadataValue::try_from(raft.cluster_id());
    let cluster = cluster.map_err(|_| Status::internal("the cluster's id does not fit a header"))?;
    request.metadata_mut().insert(CLUSTER_KEY, cluster);
    let mut responses = client.submit(request).await?.into_inner();
    while let Some(batch) = responses.message().await? {
        stream.dispatch(batch);
    }
    Ok(())
}

async fn wait_leader_change(raft: &Arc<dyn RaftNode>, leader: u64) {
    let mut leadership = raft.leadership();
    // `wait_for` fails only if the Raft node is closed.
    let _ = leadership.wait_for(|status| status.leader.is_some_and(|current| current != leader)).await;
}
