//! Tests the clients against misbehaving nodes: stubs that open streams but respond late or never.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use roost_state_machine::pb::session::session_server::{Session as SessionApi, SessionServer};
use roost_state_machine::pb::session::*;
use roost_state_machine::pb::tso::timestamp_server::{Timestamp, TimestampServer};
use roost_state_machine::pb::tso::{ClockRequest, ClockResponse};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic::{Request, Response, Status};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A Roost node as a worker sees it.
#[derive(Default)]
struct Stub {
    /// The leader address that this node reports.
    leader: Mutex<Option<String>>,
    /// The number of registrations that are ignored before one is answered.
    ignored: usize,
    refuses: bool,
    /// Whether keep-alives are answered.
    responsive: bool,
    ttl_s: u32,
    /// The request ids of registrations, in order of arrival.
    registrations: Mutex<Vec<Vec<u8>>>,
    renewals: AtomicU64,
}

type RpcResult<T> = Result<Response<T>, Status>;

fn unimplemented_rpc<T>() -> RpcResult<T> {
    Err(Status::unimplemented("nobody asks that here"))
}

/// A shared handle, so that response streams can hold on to the stub.
#[derive(Clone)]
struct SharedStub(Arc<Stub>);

impl std::ops::Deref for SharedStub {
    type Target = Stub;

    fn deref(&self) -> &Stub {
        &self.0
    }
}

#[tonic::async_trait]
impl SessionApi for SharedStub {
    async fn register(&self, request: Request<RegisterRequest>) -> RpcResult<RegisterResponse> {
        if self.refuses {
            return Err(Status::unavailable("this node has no leader"));
        }
        let count = {
            let mut registrations = self.registrations.lock();
            registrations.push(request.into_inner().request_id);
            registrations.len()
        };
        if count <= self.ignored {
            std::future::pending::<()>().await;
        }
        let answer = RegisterResponse { server_id: 1, lease_id: 7, ttl_s: self.ttl_s, revision: 1 };
        let mut response = Response::new(answer);
        if let Some(leader) = self.leader.lock().clone() {
            response.metadata_mut().insert(LEADER_KEY, leader.parse().unwrap());
        }
        Ok(response)
    }

    type KeepAliveStream = BoxStream<'static, Result<KeepAliveResponse, Status>>;

    async fn keep_alive(
        &self,
        request: Request<tonic::Streaming<KeepAliveRequest>>,
    ) -> RpcResult<Self::KeepAliveStream> {
        let stub = self.clone();
        let answers = request.into_inner().then(move |request| {
            let stub = stub.clone();
            async move {
                let KeepAliveRequest { server_id, lease_id, .. } = request?;
                if !stub.responsive {
                    std::future::pending::<()>().await;
                }
                stub.renewals.fetch_add(1, Ordering::SeqCst);
                Ok(KeepAliveResponse { server_id, lease_id, alive: true, ttl_s: stub.ttl_s })
            }
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn leave(&self, _: Request<LeaveRequest>) -> RpcResult<LeaveResponse> {
        unimplemented_rpc()
    }

    async fn drain(&self, _: Request<DrainRequest>) -> RpcResult<DrainResponse> {
        unimplemented_rpc()
    }

    async fn freeze(&self, _: Request<FreezeRequest>) -> RpcResult<FreezeResponse> {
        unimplemented_rpc()
    }

    async fn list(&self, _: Request<ListRequest>) -> RpcResult<ListResponse> {
        unimplemented_rpc()
    }

    async fn list_stale(&self, _: Request<ListRequest>) -> RpcResult<ListResponse> {
        unimplemented_rpc()
    }

    async fn list_features(&self, _: Request<ListFeaturesRequest>) -> RpcResult<ListFeaturesResponse> {
        unimplemented_rpc()
    }

    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, _: Request<WatchRequest>) -> RpcResult<Self::WatchStream> {
        unimplemented_rpc()
    }
}

async fn serve(router: Router) -> String {
    let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

async fn node(stub: Stub) -> (Arc<Stub>, String) {
    let stub = Arc::new(stub);
    let address = serve(Server::builder().add_service(SessionServer::new(SharedStub(stub.clone())))).await;
    (stub, address)
}

fn session(endpoints: &[&String], ttl_s: u32) -> WorkerSession {
    let endpoints = endpoints.iter().map(|endpoint| (*endpoint).clone()).collect();
    WorkerSession::start(&Coordinators::new(endpoints, None), Registration { ttl_s, ..Registration::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_opens_streams_and_is_silent_does_not_cost_the_session() {
    let (_, silent) = node(Stub { refuses: true, ttl_s: 2, ..Stub::default() }).await;
    let (good, address) = node(Stub { responsive: true, ttl_s: 2, ..Stub::default() }).await;
    *good.leader.lock() = Some(silent.clone());
    let session = session(&[&silent, &address], 2);
    let live = session.live(TIMEOUT).await.unwrap();
    let mut standing = session.watch();
    let lost = standing.wait_for(|now| *now != Standing::Live(live));
    let renewed = async {
        // Longer than the session's TTL.
        while good.renewals.load(Ordering::SeqCst) < 5 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        lost = lost => panic!("it is lost though a node answers: {:?}", *lost.unwrap()),
        renewed = tokio::time::timeout(TIMEOUT, renewed) => renewed.expect("the other node is asked"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_session_ttl_counts_from_the_first_registration_attempt() {
    let began = Instant::now();
    let (stub, address) = node(Stub { ignored: 1, ttl_s: 5, ..Stub::default() }).await;
    let session = session(&[&address], 5);
    let live = session.live(TIMEOUT).await.unwrap();
    let mut standing = session.watch();
    let lost = standing.wait_for(|now| *now == Standing::Lost(live));
    tokio::time::timeout(TIMEOUT, lost).await.expect("nobody answers").unwrap();
    let after = began.elapsed();
    assert!(after >= live.ttl, "{after:?}");
    // Four of the five seconds had passed when the second attempt was answered.
    assert!(after < live.ttl + Duration::from_secs(3), "{after:?}");
    let asked = stub.registrations.lock().clone();
    assert!(asked.len() == 2 && asked[0] == asked[1] && !asked[0].is_empty(), "one name for both: {asked:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_of_a_session_see_that_its_handle_was_dropped() {
    let (_stub, address) = node(Stub { responsive: true, ttl_s: 60, ..Stub::default() }).await;
    let session = session(&[&address], 60);
    session.live(TIMEOUT).await.unwrap();
    let mut standing = session.watch();
    drop(session);
    let left = standing.wait_for(|now| *now == Standing::Left);
    tokio::time::timeout(TIMEOUT, left).await.expect("it is told").unwrap();
}

/// Reads requests without answering, and notifies the test when the stream has ended.
struct UnresponsiveTso(Arc<tokio::sync::Notify>);

#[tonic::async_trait]
impl Timestamp for UnresponsiveTso {
    type AllocateStream = BoxStream<'static, Result<AllocateResponse, Status>>;

    async fn allocate(&self, request: Request<tonic::Streaming<AllocateRequest>>) -> RpcResult<Self::AllocateStream> {
        let mut requests = request.into_inner();
        let over = self.0.clone();
        tokio::spawn(async move {
            while let Ok(Some(_)) = requests.message().await {}
            over.notify_one();
        });
        Ok(Response::new(futures::stream::pending().boxed()))
    }

    async fn clock(&self, _: Request<ClockRequest>) -> RpcResult<ClockResponse> {
        unimplemented_rpc()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_client_stops_even_if_its_node_never_answers() {
    let over = Arc::new(tokio::sync::Notify::new());
    let address = serve(Server::builder().add_service(TimestampServer::new(UnresponsiveTso(over.clone())))).await;
    let timestamps = Timestamps::new(vec![address], None);
    assert_eq!(timestamps.allocate(1, Duration::from_millis(300)).await, Err(Error::TimedOut));
    drop(timestamps);
    tokio::time::timeout(STALL_TIMEOUT * 5, over.notified()).await.expect("its stream is closed");
}
