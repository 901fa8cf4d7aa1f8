//! Forwards the renewals of leases, also during a cut. They show which processes use Roost, and they end the session of
//! Milvus' coordinator.

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Instant;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use roost_state_machine::limits::CALL_TIMEOUT_DEFAULT;
use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader};
use tonic::Status;

use super::stream::{Answers, Requests, moved};
use crate::node_state::{MoveView, NodeState};
use crate::old_etcd::Session;

/// Renewals of one stream that may share a read barrier.
const CONFIRMED_AT_ONCE: usize = 64;
/// Bounds the memory of a stream whose leases come and go. A coordinator has one.
const LEASES_MAX: usize = 4096;

type Leases = Arc<Mutex<BTreeSet<i64>>>;

pub(super) fn forward(
    state: Arc<NodeState>,
    session: Arc<Session>,
    requests: BoxStream<'static, LeaseKeepAliveRequest>,
) -> Answers<LeaseKeepAliveResponse> {
    let leases = Leases::default();
    let ending = stream::once(end_coordinator(state.clone(), leases.clone())).map(Ok);
    let request = session.request(Requests(requests.inspect(move |request| remember(&leases, request.id)).boxed()));
    let mut client = LeaseClient::new(session.channel.clone());
    let opening = async move { client.lease_keep_alive(request).await.map(tonic::Response::into_inner) };
    let answers = stream::once(opening).try_flatten().map_ok(move |answer| confirm(state.clone(), answer));
    let answers = answers.try_buffered(CONFIRMED_AT_ONCE).chain(stream::once(ready(Err(moved()))));
    stream::select(answers, ending).boxed()
}

fn remember(leases: &Leases, id: i64) {
    let mut leases = leases.lock();
    if leases.len() >= LEASES_MAX {
        leases.clear();
    }
    leases.insert(id);
}

/// After the cut, a process that relied on the old etcd's renewal would outlive its session at Roost.
async fn confirm(state: Arc<NodeState>, mut answer: LeaseKeepAliveResponse) -> Result<LeaseKeepAliveResponse, Status> {
    let row = state.read_current(Instant::now() + CALL_TIMEOUT_DEFAULT).await;
    let row = row.map_err(|error| Status::unavailable(error.to_string()))?;
    if !row.is_open() {
        return Err(moved());
    }
    if row.has_ended(answer.id) {
        answer.ttl = 0;
    }
    state.record_renewal(answer.id, answer.ttl);
    Ok(answer)
}

/// Answers unasked, because the coordinator's next renewal is seconds away.
async fn end_coordinator(state: Arc<NodeState>, leases: Leases) -> LeaseKeepAliveResponse {
    let ended = |view: &MoveView| Some(view.row.coordinator.as_ref()?.lease).filter(|id| leases.lock().contains(id));
    let mut views = state.subscribe();
    let lease = views.wait_for(|view| ended(view).is_some()).await.ok().and_then(|view| ended(&view));
    match lease {
        Some(id) => LeaseKeepAliveResponse { header: Some(ResponseHeader::default()), id, ttl: 0 },
        None => pending().await,
    }
}
