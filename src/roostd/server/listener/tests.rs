//! Tests of a listener with a mock service behind it.

use std::convert::Infallible;

use std::time::Instant;

use ::http::{Request, Response};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use proptest::prelude::*;
use roost_cluster::peers::{SECRET_KEY, secret_proof};
use roost_cluster::rpc::{AuthProof, ClusterSecretLayer, Middleware, SecretExemptions};
use tokio::io::AsyncWriteExt;
use tonic::body::Body;
use tonic::{Code, Status};

use super::connection::DataFrameCounter;
use super::*;

const MIB: usize = 1 << 20;

async fn listener(port: ListenerPort) -> (PortListener, SocketAddr) {
    let budget = MemoryBudget::new(128 * MIB, u64::MAX);
    let listener = PortListener::bind(port, "127.0.0.1:0".parse().unwrap(), &budget).await.unwrap();
    let address = listener.address().unwrap();
    (listener, address)
}

async fn call(address: SocketAddr, header: (&str, &str)) -> Response<hyper::body::Incoming> {
    let request = Request::post(format!("http://{address}/")).header(header.0, header.1).body(Body::empty());
    Client::builder(TokioExecutor::new()).http2_only(true).build_http().request(request.unwrap()).await.unwrap()
}

fn thread_name() -> String {
    std::thread::current().name().unwrap_or_default().to_owned()
}

/// Rejects an unauthenticated caller with the name of the current thread.
struct RejectWithThreadName;

#[tonic::async_trait]
impl SecretExemptions for RejectWithThreadName {
    async fn admit(&self, _: &str, _: Option<SocketAddr>) -> Result<AuthProof, Status> {
        Err(Status::unauthenticated(thread_name()))
    }
}

#[tokio::test]
async fn only_a_peer_reaches_the_thread_of_raft() {
    let raft = tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("raft").enable_all().build();
    let raft = raft.unwrap();
    let (threads, mut seen) = tokio::sync::mpsc::unbounded_channel();
    let appends: AppendService = Arc::new(move |_| {
        let threads = threads.clone();
        Box::pin(async move { threads.send(thread_name()).unwrap() })
    });
    let service = tower::service_fn(async |_| Ok(Status::aborted(thread_name()).into_http::<Body>()));
    let service = ClusterSecretLayer::new(Some("word"))
        .with_exemptions(Arc::new(RejectWithThreadName))
        .wrap(PeerLayer.wrap(service));
    let (listener, address) = listener(ListenerPort::Peer).await;
    tokio::spawn(listener.for_raft(raft.handle(), appends).serve(service, std::future::pending()));
    let mut threads = Vec::new();
    for secret in ["wrong", "word"] {
        let response = call(address, (SECRET_KEY, &secret_proof(secret))).await;
        threads.push(Status::from_header_map(response.headers()).unwrap().message().to_owned());
    }
    let mut greeter = TcpStream::connect(address).await.unwrap();
    greeter.write_all(&[0]).await.unwrap();
    threads.extend(seen.recv().await);
    raft.shutdown_background();
    assert_eq!(threads, [thread_name(), "raft".to_owned(), thread_name()]);
}

#[tokio::test]
async fn a_call_ends_at_its_timeout() {
    let (listener, address) = listener(ListenerPort::Internal).await;
    let never = tower::service_fn(|_| std::future::pending::<Result<Response<Body>, Infallible>>());
    tokio::spawn(listener.serve(never, std::future::pending()));
    let started = Instant::now();
    let response = call(address, ("grpc-timeout", "20m")).await;
    assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), Code::Cancelled);
    assert!(started.elapsed() >= Duration::from_millis(20));
}

#[tokio::test]
async fn a_reply_that_does_not_fit_is_not_sent() {
    let (listener, address) = listener(ListenerPort::Client).await;
    let service = tower::service_fn(async |request: Request<Body>| {
        let mebibytes: usize = request.headers()["size"].to_str().unwrap().parse().unwrap();
        Ok(roost_cluster::rpc::body::grpc_reply(Bytes::from(vec![0; mebibytes * MIB])))
    });
    tokio::spawn(listener.serve(service, std::future::pending()));
    // Anonymous callers have 12 MiB here.
    for (size, code, bytes) in [("9", Code::ResourceExhausted, 0), ("7", Code::Ok, 7 * MIB)] {
        let reply = call(address, ("size", size)).await.collect().await.unwrap();
        assert_eq!(Status::from_header_map(reply.trailers().unwrap()).unwrap().code(), code);
        assert_eq!(reply.to_bytes().len(), bytes);
    }
}

#[tokio::test]
async fn requests_that_nobody_reads_count() {
    let (listener, address) = listener(ListenerPort::Internal).await;
    let never = tower::service_fn(async |_unread: Request<Body>| std::future::pending().await);
    tokio::spawn(listener.serve(never, std::future::pending()));
    let upload = |_| {
        let request = Request::post(format!("http://{address}/")).body(Full::new(Bytes::from(vec![0; MIB])));
        Client::builder(TokioExecutor::new()).http2_only(true).build_http().request(request.unwrap())
    };
    // Anonymous callers have 4 MiB here.
    let first_end = futures::future::select_all((0..5).map(upload));
    assert!(tokio::time::timeout(Duration::from_secs(30), first_end).await.unwrap().0.is_err());
}

#[tokio::test]
async fn streams_that_have_sent_a_large_message_count() {
    use futures::{StreamExt, stream};

    let (listener, address) = listener(ListenerPort::Internal).await;
    let service = tower::service_fn(async |_| {
        let message = Ok::<_, Status>(http_body::Frame::data(Bytes::from(vec![0; MIB])));
        Ok(Response::new(Body::new(http_body_util::StreamBody::new(stream::iter([message]).chain(stream::pending())))))
    });
    tokio::spawn(listener.serve(service, std::future::pending()));
    // Anonymous callers have 4 MiB here. Each message is read before the next stream opens.
    let mut streams = Vec::new();
    for _ in 0..5 {
        let mut stream = call(address, ("any", "")).await.into_data_stream();
        let mut read = 0;
        while read < MIB
            && let Some(Ok(chunk)) = stream.next().await
        {
            read += chunk.len();
        }
        streams.push(stream);
    }
    let first_end = futures::future::select_all(streams.iter_mut().map(StreamExt::next));
    tokio::time::timeout(Duration::from_secs(30), first_end).await.expect("no connection was closed");
}

proptest! {
    #[test]
    fn data_is_counted_however_the_frames_are_cut(
        frames in prop::collection::vec((0..3_u8, 0..40_u8), 0..20),
        chunk in 1..100_usize,
    ) {
        let mut sent = vec![b'P'; 24];
        for (kind, length) in &frames {
            sent.extend([0, 0, *length, *kind, 0, 0, 0, 0, 1]);
            sent.resize(sent.len() + usize::from(*length), 0);
        }
        let data: usize = frames.iter().filter(|(kind, _)| *kind == 0).map(|(_, length)| usize::from(*length)).sum();
        let mut counter = DataFrameCounter::default();
        prop_assert_eq!(sent.chunks(chunk).map(|chunk| counter.count(chunk)).sum::<usize>(), data);
    }
}
