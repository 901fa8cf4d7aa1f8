//! Forwards a stream of watches. Those that resume after the cut find their revision compacted, and read again.

use std::future::ready;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use roost_state_machine::limits::REPLY_BYTES_MAX;
use roost_state_machine::pb::etcd::api::watch_client::WatchClient;
use roost_state_machine::pb::etcd::api::{WatchRequest, WatchResponse};
use tonic::Status;

use super::stream::{Answers, Requests};
use crate::node_state::NodeState;
use crate::old_etcd::Session;

pub(super) fn forward(
    _: Arc<NodeState>,
    session: Arc<Session>,
    requests: BoxStream<'static, WatchRequest>,
) -> Answers<WatchResponse> {
    let mut client = WatchClient::new(session.channel.clone()).max_decoding_message_size(REPLY_BYTES_MAX);
    let request = session.request(Requests(requests));
    let opening = async move { client.watch(request).await.map(tonic::Response::into_inner) };
    stream::once(opening).try_flatten().and_then(|answer| ready(check_token(answer))).boxed()
}

/// etcd checks the stream's token for each new watch. It is Roost's, so the caller could not renew it.
fn check_token(answer: WatchResponse) -> Result<WatchResponse, Status> {
    if answer.cancel_reason.contains("invalid auth token") {
        return Err(Status::unauthenticated(answer.cancel_reason));
    }
    Ok(answer)
}
