//! What forwarded streams share. Each ends with UNAVAILABLE, upon which etcd's clients open it again.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use http::{Request, Response};
use prost::Message;
use roost_proto::codec::SliceCodec;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Status, Streaming};

use crate::node_state::NodeState;
use crate::old_etcd::Session;

pub(super) type Answers<A> = BoxStream<'static, Result<A, Status>>;

/// A type of its own, because the compiler cannot prove a future `Send` that passes a boxed stream to tonic.
pub(super) struct Requests<Q>(pub BoxStream<'static, Q>);

impl<Q> Stream for Requests<Q> {
    type Item = Q;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Q>> {
        self.0.poll_next_unpin(context)
    }
}

/// Opens a stream to the old etcd with the caller's requests.
type Forward<Q, A> = fn(Arc<NodeState>, Arc<Session>, BoxStream<'static, Q>) -> Answers<A>;

pub(super) async fn serve<Q, A>(state: Arc<NodeState>, request: Request<Body>, forward: Forward<Q, A>) -> Response<Body>
where
    Q: Message + Default + 'static,
    A: Message + 'static,
{
    let service = tower::service_fn(move |request: tonic::Request<Streaming<Q>>| {
        let requests = request.into_inner().filter_map(|request| ready(request.ok())).boxed();
        let answers = until_moved(&state, open(state.clone(), requests, forward));
        ready(Ok::<_, Status>(tonic::Response::new(answers)))
    });
    Grpc::new(SliceCodec::default()).streaming(service, request).await
}

/// Fails at the first error, which also lets the next call try another endpoint.
fn open<Q: 'static, A: Send + 'static>(
    state: Arc<NodeState>,
    requests: BoxStream<'static, Q>,
    forward: Forward<Q, A>,
) -> impl Stream<Item = Result<A, Status>> + Send + use<Q, A> {
    let etcd = state.subscribe().borrow().etcd.clone();
    let opening = async move {
        let etcd = etcd.ok_or_else(moved)?;
        let session = etcd.session().await?;
        let answers = forward(state, session.clone(), requests);
        Ok::<_, Status>(answers.or_else(move |status| {
            let etcd = etcd.clone();
            let session = session.clone();
            async move {
                etcd.discard(&session).await;
                Err(status)
            }
        }))
    };
    let answers = stream::once(opening).try_flatten();
    // etcd's own errors have texts at which its clients give up.
    answers.map_err(|status| Status::unavailable(format!("the old etcd: {}", status.message())))
}

fn until_moved<A: Send + 'static>(
    state: &NodeState,
    answers: impl Stream<Item = Result<A, Status>> + Send + 'static,
) -> Answers<A> {
    let mut views = state.subscribe();
    let end = async move {
        let _ = views.wait_for(|view| view.etcd.is_none()).await;
    };
    answers.take_until(end).chain(stream::once(ready(Err(moved())))).boxed()
}

pub(super) fn moved() -> Status {
    Status::unavailable("etcdserver: the stream to the old etcd has ended")
}
