//! Tests of the ingress with a mock service behind it.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use prost::Message;
use roost_cluster::call_error::{CallError, to_response};
use roost_cluster::raft_node::{Proposal, RaftNode, RaftNodeError};
use roost_cluster::retry;
use roost_cluster::rpc::{HttpService, Middleware};
use roost_cluster::testing::SoloRaftNode;
use roost_config::Config;
use roost_milvus::access::{AccessGuard, PasswordHasher};
use roost_milvus::services::NodeServices;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::ShowCollectionsResponse;
use roost_state_machine::state::access::{AccessCommand, CreateUser, DropUser};
use roost_state_machine::state::testing::create_collection;
use roost_state_machine::state::{Command, Entry};
use tonic::body::Body;
use tower::ServiceExt;

use super::*;
use crate::budget::body::{BodyError, read_body};
use crate::budget::{CallGuard, CallerGroup, MemoryAccount, MemoryBudget, MemoryCharge};
use crate::limits;

const MIB: usize = 1 << 20;
const CREATE: &str = "/milvus.proto.milvus.MilvusService/CreateCollection";
const LIST: &str = "/milvus.proto.milvus.MilvusService/ShowCollections";
const CHECK: &str = "/grpc.health.v1.Health/Check";

fn ingress() -> Arc<Ingress> {
    let raft = SoloRaftNode::new();
    raft.lead(1);
    ingress_with(&NodeServices::new(raft, &Config::default(), 1))
}

fn ingress_with(services: &NodeServices) -> Arc<Ingress> {
    let (trigger, stop) = roost_platform::process::shutdown::channel();
    // No stop is requested while the tests run.
    std::mem::forget(trigger);
    let methods = MethodRegistry::for_tests().unwrap();
    Ingress::new(services, methods, stop, ClientListenerDeps::default()).unwrap()
}

async fn call(ingress: &Arc<Ingress>, inner: impl HttpService, path: &str, body: Body) -> Response<Body> {
    call_as(&caller(), ingress, inner, path, body).await
}

async fn call_as(
    caller: &Arc<MemoryAccount>,
    ingress: &Arc<Ingress>,
    inner: impl HttpService,
    path: &str,
    body: Body,
) -> Response<Body> {
    let layer = IngressLayer { ingress: ingress.clone(), side: ListenerKind::Client };
    let request = Request::builder().version(http::Version::HTTP_2).uri(path).header("grpc-timeout", "400m");
    // Mark the connection busy, as a listener does. An idle one would be evicted because of its own charges.
    let _open = CallGuard::new(caller);
    let request = request.extension(caller.clone()).body(body).unwrap();
    layer.wrap(inner).oneshot(request).await.unwrap()
}

/// A gRPC reply that carries `message`.
fn reply<T: Message + Default + 'static>(response: tonic::Response<T>) -> Response<Body> {
    let message = response.get_ref().encode_to_vec();
    let mut frame = vec![0];
    frame.extend((message.len() as u32).to_be_bytes());
    frame.extend(message);
    let (metadata, _, _) = response.into_parts();
    let mut response = Response::new(Body::new(http_body_util::Full::new(Bytes::from(frame))));
    *response.headers_mut() = metadata.into_headers();
    response
}

async fn status(response: Response<Body>) -> common::Status {
    assert!(response.headers().get(retry::HINT_KEY).is_none(), "the mark leaves the cluster");
    let frame = response.into_body().collect().await.unwrap().to_bytes();
    common::Status::decode(frame.slice(5..)).unwrap()
}

/// Encodes a handler result as a status-only reply.
fn status_reply(result: Result<(), CallError>) -> Response<Body> {
    match to_response(result.map(|()| common::Status::default()), |status| status) {
        Ok(response) => reply(response),
        Err(error) => error.into_http(),
    }
}

/// Makes one CreateCollection call, whose attempts end as the script says; its last entry repeats. Also returns the
/// number of attempts.
async fn create(script: Vec<Result<(), CallError>>) -> (common::Status, usize) {
    let script = Arc::new(Mutex::new((VecDeque::from(script), 0)));
    let attempts = script.clone();
    let inner = tower::service_fn(move |_: Request<Body>| {
        let mut script = script.lock();
        script.1 += 1;
        let next = if script.0.len() > 1 { script.0.pop_front() } else { script.0.front().cloned() };
        std::future::ready(Ok(status_reply(next.unwrap())))
    });
    let status = status(call(&ingress(), inner, CREATE, Body::empty()).await).await;
    let attempts = attempts.lock().1;
    (status, attempts)
}

#[tokio::test]
async fn a_refusal_does_not_hide_that_an_earlier_attempt_may_take_effect() {
    let full = || Err(CallError::from(RaftNodeError::DiskFull("disks are full".into())));
    let lost = || Err(CallError::from(RaftNodeError::Unknown("lost".into())));
    let not_done = || Err(CallError::from(RaftNodeError::NotLeader));
    let decided = || Err(CallError::Committed(Rejection::DatabaseLimit { limit: 3 }));
    let code = |rejection: Rejection| rejection.code();
    let unknown = code(Rejection::OutcomeUnknown { detail: String::new() });
    let disk_full = code(Rejection::DiskFull { detail: String::new() });

    let (status, attempts) = create(vec![full()]).await;
    assert_eq!((status.code, attempts), (disk_full, 1), "nothing came before it");
    let (status, _) = create(vec![not_done(), full()]).await;
    assert_eq!(status.code, disk_full, "nothing that came before it was done");
    for error in
        [full(), Err(CallError::from(RaftNodeError::Busy)), Err(roost_cluster::leader::tso::TsoError::Stalled.into())]
    {
        let (status, attempts) = create(vec![lost(), error.clone()]).await;
        assert_eq!(status.code, unknown, "{error:?}");
        assert!(attempts > 2, "it is asked again");
    }
    let (status, attempts) = create(vec![lost(), full(), Ok(())]).await;
    assert_eq!((status.code, attempts), (0, 3), "the log's answer is known in the end");
    let (status, attempts) = create(vec![lost(), full(), decided()]).await;
    assert_eq!((status.code, attempts), (code(Rejection::DatabaseLimit { limit: 3 }), 3), "so is its refusal");
}

/// Calls CreateCollection without a deadline. The service reports these progress steps in turn, then succeeds.
async fn create_in_steps(steps: &[i64]) -> common::Status {
    let script = Arc::new(Mutex::new(VecDeque::from(steps.to_vec())));
    let inner = tower::service_fn(move |_: Request<Body>| {
        let outcome = script.lock().pop_front().map_or(Ok(()), |step| Err(CallError::unfinished("slow", step)));
        std::future::ready(Ok(status_reply(outcome)))
    });
    let request = Request::builder().version(http::Version::HTTP_2).uri(CREATE).body(Body::empty()).unwrap();
    let layer = IngressLayer { ingress: ingress(), side: ListenerKind::Client };
    status(layer.wrap(inner).oneshot(request).await.unwrap()).await
}

#[tokio::test]
async fn a_call_without_a_deadline_waits_until_its_work_stands_still() {
    assert_eq!(create_in_steps(&[1, 2, 3, 4]).await, common::Status::default());
    let stalled = create_in_steps(&[1, 2, 2]).await;
    assert_eq!(stalled.reason, "slow: the change is committed, but cannot be used yet");
    let (late, attempts) = create(vec![Err(CallError::unfinished("slow", 1)), Ok(())]).await;
    assert_eq!((late, attempts), (stalled, 1), "this caller has no more time");
}

#[tokio::test]
async fn a_committed_change_without_an_answer_is_not_unknown() {
    let raft = SoloRaftNode::new();
    raft.lead(1);
    let services = NodeServices::new(raft.clone(), &Config::default(), 1);
    let inner = tower::service_fn(move |request: Request<Body>| {
        let request = request.extensions().get::<roost_cluster::call::Call>().unwrap().request;
        let command = Command::CreateCollection(create_collection("", "c"));
        let entry = Entry { at_ms: 1, request, principal: String::new(), source: String::new(), command };
        let command = entry.encode().unwrap().into();
        let raft = raft.clone();
        async move {
            raft.propose(Proposal { command, min_apply_version: 1, urgent: false, term: None }).await.unwrap();
            std::future::pending::<Result<Response<Body>, Infallible>>().await
        }
    });
    let status = status(call(&ingress_with(&services), inner, CREATE, Body::empty()).await).await;
    assert!(status.code == 2 && status.reason.ends_with(roost_state_machine::error::UNFINISHED_SUFFIX), "{status:?}");
}

#[tokio::test]
async fn a_grpc_error_does_not_hide_an_unknown_outcome() {
    let attempts = Arc::new(AtomicUsize::new(0));
    let inner = tower::service_fn(move |_: Request<Body>| {
        let error = match attempts.fetch_add(1, Ordering::Relaxed) {
            0 => retry::to_status(&RaftNodeError::Unknown("lost".into())),
            _ => tonic::Status::unauthenticated("another secret"),
        };
        std::future::ready(Ok(error.into_http()))
    });
    let status = status(call(&ingress(), inner, CREATE, Body::empty()).await).await;
    assert_eq!(status.code, Rejection::OutcomeUnknown { detail: String::new() }.code());
}

/// A body that stalls after its first chunk.
fn stalled_body(chunk: usize) -> Body {
    let first = stream::once(async move { Ok::<_, Infallible>(Frame::data(Bytes::from(vec![0; chunk]))) });
    Body::new(StreamBody::new(first.chain(stream::pending())))
}

/// Returns a memory account in a 128 MiB budget, of which clients may use 64 MiB and Milvus processes 80 MiB.
fn caller() -> Arc<MemoryAccount> {
    MemoryBudget::new(128 * MIB, u64::MAX).open_account(CallerGroup::AnonClient, None)
}

#[tokio::test]
async fn received_bytes_count_before_the_request_is_complete() {
    let ingress = ingress();
    let caller = caller();
    caller.move_to(CallerGroup::Clients);
    let _others = MemoryCharge::new(&caller, 40 * MIB);
    let never = tower::service_fn(|_: Request<Body>| std::future::pending::<Result<Response<Body>, Infallible>>());
    let upload = async || status(call_as(&caller, &ingress, never, CREATE, stalled_body(2 * MIB)).await).await.code;
    let late = Rejection::Unavailable { detail: String::new() }.code();
    assert_eq!(futures::join!(upload(), upload()), (late, 8));
    assert_eq!(upload().await, late, "everything is given back");
}

#[tokio::test]
async fn a_request_is_kept_whole_up_to_its_limit() {
    let pieces = |count: usize| {
        let chunk = Bytes::from(vec![7; MIB]);
        let pieces = std::iter::repeat_n(chunk, count).map(|chunk| Ok::<_, Infallible>(Frame::data(chunk)));
        Body::new(StreamBody::new(stream::iter(pieces)))
    };
    let caller = caller();
    assert!(matches!(read_body(pieces(16), &caller).await, Err(BodyError::OverBudget)));
    caller.move_to(CallerGroup::Clients);
    assert_eq!(read_body(pieces(16), &caller).await.unwrap().bytes.len(), 16 * MIB);
    assert!(matches!(read_body(pieces(17), &caller).await, Err(BodyError::Rejected(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_writes_are_limited_and_do_not_delay_reads() {
    const HAS: &str = "/milvus.proto.milvus.MilvusService/HasCollection";
    let ingress = ingress();
    let queue = |path| {
        ingress
            .permits(ListenerKind::Client)
            .queue(ListenerKind::Client, &ingress.methods.get(path).unwrap())
            .unwrap()
            .0
    };
    let _held_up = queue(CREATE).try_acquire_many(u32::try_from(super::permits::EXECUTING_MAX).unwrap()).unwrap();
    let executed = Arc::new(AtomicUsize::new(0));
    let counter = executed.clone();
    let inner = tower::service_fn(move |_: Request<Body>| {
        counter.fetch_add(1, Ordering::SeqCst);
        async { Ok(reply(tonic::Response::new(ShowCollectionsResponse::default()))) }
    });
    call(&ingress, inner.clone(), CREATE, Body::empty()).await;
    assert_eq!(executed.load(Ordering::SeqCst), 0);
    call(&ingress, inner, HAS, Body::empty()).await;
    assert_eq!(executed.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_has_waited_is_authorized_again() {
    let raft = SoloRaftNode::new();
    raft.lead(1);
    let services = NodeServices::new(raft, &Config::default(), 1);
    let NodeServices { raft, policy, security, proposer, .. } = &services;
    let hasher = PasswordHasher::new(4);
    let name = "eve".to_owned();
    let password_hash = hasher.hash(b"secret".into()).await.unwrap();
    let eve = CreateUser { name: name.clone(), password_hash, description: String::new(), max_users: 9 };
    proposer.propose_internal(1, Command::Access(AccessCommand::CreateUser(eve))).await.unwrap();
    let guard = Some(AccessGuard::new(raft.clone(), policy.clone(), hasher, security.clone()));
    let (_trigger, stop) = roost_platform::process::shutdown::channel();
    let ingress = Ingress::new(
        &services,
        MethodRegistry::for_tests().unwrap(),
        stop,
        ClientListenerDeps { guard, ..Default::default() },
    );

    let attempts = AtomicUsize::new(0);
    let shared = Arc::new((attempts, proposer.clone(), name));
    let seen = shared.clone();
    let inner = tower::service_fn(move |_: Request<Body>| {
        let shared = shared.clone();
        async move {
            let (attempts, proposer, name) = &*shared;
            attempts.fetch_add(1, Ordering::SeqCst);
            let drop_eve = AccessCommand::DropUser(DropUser { name: name.clone() });
            _ = proposer.propose_internal(1, Command::Access(drop_eve)).await;
            Ok::<_, Infallible>(status_reply(Err(RaftNodeError::NotLeader.into())))
        }
    });
    let login = BASE64_STANDARD.encode("eve:secret");
    let request = Request::builder().version(http::Version::HTTP_2).uri(LIST).header("authorization", login);
    let request = request.body(Body::new(http_body_util::Full::new(Bytes::from_static(&[0; 5])))).unwrap();
    let layer = IngressLayer { ingress: ingress.unwrap(), side: ListenerKind::Client };
    let error = layer.wrap(inner).oneshot(request).await.unwrap();
    let code = tonic::Status::from_header_map(error.headers()).map(|status| status.code());
    assert_eq!((code, seen.0.load(Ordering::SeqCst)), (Some(tonic::Code::Unauthenticated), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn few_listings_run_at_once() {
    let ingress = ingress();
    let running = Arc::new(AtomicUsize::new(0));
    let most = Arc::new(AtomicUsize::new(0));
    let seen = most.clone();
    let inner = tower::service_fn(move |_: Request<Body>| {
        let running = running.clone();
        let most = most.clone();
        async move {
            most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(10)).await;
            running.fetch_sub(1, Ordering::SeqCst);
            let names = vec!["x".repeat(100); 10];
            Ok(reply(tonic::Response::new(ShowCollectionsResponse { collection_names: names, ..Default::default() })))
        }
    });
    let calls = (0..5 * limits::LISTINGS_IN_PROGRESS_MAX).map(|_| call(&ingress, inner.clone(), LIST, Body::empty()));
    let replies = futures::future::join_all(calls).await;
    assert_eq!(seen.load(Ordering::SeqCst), limits::LISTINGS_IN_PROGRESS_MAX);
    for reply in replies {
        let frame = reply.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(ShowCollectionsResponse::decode(frame.slice(5..)).unwrap().collection_names.len(), 10);
    }
}

#[tokio::test]
async fn a_listing_that_does_not_fit_is_refused_with_the_code_of_milvus() {
    let caller = caller();
    caller.move_to(CallerGroup::Clients);
    let _others = MemoryCharge::new(&caller, 42 * MIB);
    let inner = tower::service_fn(async |_: Request<Body>| {
        let names = vec!["x".repeat(MIB)];
        Ok(reply(tonic::Response::new(ShowCollectionsResponse { collection_names: names, ..Default::default() })))
    });
    let frame = call_as(&caller, &ingress(), inner, LIST, Body::empty()).await.collect().await.unwrap().to_bytes();
    assert_eq!(ShowCollectionsResponse::decode(frame.slice(5..)).unwrap().status.unwrap().code, 8);
}

#[tokio::test]
async fn health_takes_only_small_requests() {
    let reads = tower::service_fn(|request: Request<Body>| async move {
        let read = request.into_body().collect().await;
        Ok(if read.is_ok() { Response::new(Body::empty()) } else { tonic::Status::internal("cut").into_http() })
    });
    let body = |bytes| Body::new(http_body_util::Full::new(Bytes::from(vec![0; bytes])));
    let ingress = ingress();
    let small = call(&ingress, reads, CHECK, body(100)).await;
    assert!(small.headers().get("grpc-status").is_none());
    let large = call(&ingress, reads, CHECK, body(limits::OTHER_CALL_BYTES_MAX + 1)).await;
    assert!(large.headers().get("grpc-status").is_some());
}

/// Returns the timeout that the service at `path` sees, given the caller's optional timeout.
async fn effective_timeout(path: &str, timeout: Option<&str>) -> Duration {
    let given = Arc::new(Mutex::new(None));
    let seen = given.clone();
    let inner = tower::service_fn(move |request: Request<Body>| {
        *seen.lock() =
            request.extensions().get::<roost_cluster::call::Call>().map(|call| call.deadline - Instant::now());
        std::future::ready(Ok(Response::new(Body::empty())))
    });
    let mut request = Request::builder().version(http::Version::HTTP_2).uri(path).body(Body::empty()).unwrap();
    if let Some(timeout) = timeout {
        request.headers_mut().insert("grpc-timeout", timeout.parse().unwrap());
    }
    let layer = IngressLayer { ingress: ingress(), side: ListenerKind::Client };
    layer.wrap(inner).oneshot(request).await.unwrap();
    let given = given.lock().take();
    given.unwrap()
}

#[tokio::test]
async fn only_calls_that_wait_for_other_clients_may_take_long() {
    const DAY: Duration = Duration::from_secs(86_400);
    let put = "/etcdserverpb.KV/Put";
    let lock = "/v3lockpb.Lock/Lock";
    assert!(effective_timeout(put, None).await <= limits::CALL_TIMEOUT_DEFAULT);
    assert!(effective_timeout(put, Some("9H")).await <= limits::CALL_TIMEOUT_MAX);
    assert!(effective_timeout(lock, None).await > DAY);
    assert!(effective_timeout("/v3electionpb.Election/Campaign", Some("99999999H")).await > DAY);
    let asked = effective_timeout(lock, Some("2H")).await;
    assert!(asked > Duration::from_secs(7100) && asked <= Duration::from_secs(7200));
}

#[tokio::test]
async fn an_etcd_call_is_bounded_in_time_and_number_and_streams_are_not_cut() {
    let ingress = ingress();
    let stuck = || tower::service_fn(|_: Request<Body>| std::future::pending::<Result<Response<Body>, Infallible>>());
    let late = call(&ingress, stuck(), "/etcdserverpb.KV/Put", Body::empty()).await;
    assert_eq!(late.headers()["grpc-message"], "etcdserver:%20request%20timed%20out");
    let watching = call(&ingress, stuck(), "/etcdserverpb.Watch/Watch", Body::empty());
    assert!(tokio::time::timeout(Duration::from_millis(800), watching).await.is_err(), "longer than grpc-timeout");
    // A stream counts until its last message was read.
    let open = tower::service_fn(|_: Request<Body>| std::future::ready(Ok(Response::new(stalled_body(1)))));
    let stream = call(&ingress, open, "/etcdserverpb.Watch/Watch", Body::empty()).await;
    assert_eq!(ingress.etcd_streams.available_permits(), limits::ETCD_STREAMS_MAX - 1);
    drop(stream);
    assert_eq!(ingress.etcd_streams.available_permits(), limits::ETCD_STREAMS_MAX);
}

/// Reads its request and answers with the way in which the request ended.
async fn reader(request: Request<Body>) -> Result<Response<Body>, Infallible> {
    match request.into_body().collect().await {
        Ok(_) => Ok(tonic::Status::ok("").into_http()),
        Err(status) => Ok(status.into_http()),
    }
}

#[tokio::test]
async fn requests_of_etcd_clients_are_bounded_in_bytes() {
    const PUT: &str = "/etcdserverpb.KV/Put";
    const WATCH: &str = "/etcdserverpb.Watch/Watch";
    let ingress = ingress();
    let caller = caller();
    let inner = tower::service_fn(reader);
    caller.move_to(CallerGroup::Milvus);
    let others = MemoryCharge::new(&caller, 53 * MIB);
    let message = |length: usize, sent: usize| {
        let mut bytes = vec![0];
        bytes.extend(u32::try_from(length).unwrap().to_be_bytes());
        bytes.resize(5 + sent, 7);
        Body::new(http_body_util::Full::new(Bytes::from(bytes)))
    };
    let code = |response: Response<Body>| reply_status::grpc_code(response.headers());
    let overloaded = tonic::Code::ResourceExhausted as i32;
    let send = async |path, length, sent| code(call_as(&caller, &ingress, inner, path, message(length, sent)).await);
    assert_eq!((send(PUT, 100_000, 100_000).await, send(PUT, MIB, MIB).await), (0, overloaded));
    // For a stream, what has arrived of a message counts, and not the announced length.
    assert_eq!((send(WATCH, MIB, MIB).await, send(WATCH, MIB, 95).await), (overloaded, 0));
    assert_eq!(send(WATCH, MIB, MIB - 1).await, overloaded);
    drop(others);
    assert_eq!((send(PUT, MIB, MIB).await, send(WATCH, MIB, MIB).await), (0, 0));
}

#[tokio::test]
async fn old_http_reaches_no_method() {
    let ingress = ingress();
    let layer = IngressLayer { ingress, side: ListenerKind::Client };
    let served = layer.wrap(tower::service_fn(reader));
    for (path, expected) in [(CREATE, 505), ("/etcdserverpb.KV/Put", 505), ("/metrics", 200)] {
        let request = Request::builder().version(http::Version::HTTP_11).uri(path).body(Body::empty()).unwrap();
        assert_eq!(served.clone().oneshot(request).await.unwrap().status(), expected, "{path}");
    }
}
