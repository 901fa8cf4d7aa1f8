//! The protocol between simulated clients and a node: length-prefixed messages, one request at a time per connection.
//! It replaces roostd's listeners. Behind it, calls take the production path: proposer, read barrier and TSO.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost::cluster::call::Call;
use roost::cluster::call_error::CallError;
use roost::cluster::leader::tso::TsoAllocator;
use roost::cluster::proposer::Proposer;
use roost::cluster::raft_node::{RaftNode, RaftNodeError};
use roost::pb::etcd::api::RangeRequest;
use roost::state::{Command, DEFAULT_DATABASE_ID, RequestId, View, keyspace};
use roost_raft::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use turmoil::net::TcpStream;

pub const PORT: u16 = 19530;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The property of a collection that clients change and read.
pub const PROPERTY: &str = "simulation";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    Propose { request: RequestId, command: Command },
    Get { key: Vec<u8> },
    Look { name: String },
    Timestamps { count: u32 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// An encoded `Reply` of the state machine.
    Reply(Vec<u8>),
    Value(Option<Vec<u8>>),
    /// The outer `None` means that the collection does not exist. The inner value is its property.
    Collection(Option<Option<u64>>),
    Timestamp(u64),
    /// The request was not executed. Contains the leader's id, if known.
    NotLeader(Option<u64>),
    /// Not executed, but may succeed in a moment.
    NotNow,
    Unknown,
}

pub async fn send<T: Serialize>(stream: &mut TcpStream, message: &T) -> io::Result<()> {
    let bytes = codec::encode(message)?;
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), bytes.as_slice()].concat()).await
}

pub async fn receive<T: DeserializeOwned>(stream: &mut TcpStream) -> io::Result<T> {
    let mut bytes = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut bytes).await?;
    codec::decode(&bytes)
}

/// The server side of the protocol.
pub struct Handler {
    pub raft: Arc<dyn RaftNode>,
    pub proposer: Arc<Proposer>,
    pub oracle: Arc<TsoAllocator>,
}

impl Handler {
    /// Serves requests on one connection until it breaks.
    pub async fn serve(self: Arc<Self>, mut stream: TcpStream) {
        while let Ok(request) = receive(&mut stream).await {
            let response = self.handle(request).await;
            if send(&mut stream, &response).await.is_err() {
                return;
            }
        }
    }

    async fn handle(&self, message: Request) -> Response {
        // Use the simulated clock, which runs ahead of the process's real clock.
        let deadline = (Instant::now() + REQUEST_TIMEOUT).into_std();
        match message {
            Request::Propose { request, command } => {
                let principal = String::new();
                let source = "simulation".to_owned();
                let call = Call { request: Some(request), principal, source, deadline };
                self.to_response(self.proposer.execute(&call, command).await)
            }
            Request::Timestamps { count } => match self.oracle.allocate(count, deadline).await {
                Ok(first) => Response::Timestamp(first),
                Err(_) => self.not_leader(),
            },
            Request::Get { key } => {
                self.read(deadline, |view| {
                    let range = keyspace::range(view.as_ref(), &RangeRequest { key, ..RangeRequest::default() });
                    range.ok().map(|found| Response::Value(found.kvs.into_iter().next().map(|row| row.value)))
                })
                .await
            }
            Request::Look { name } => {
                self.read(deadline, |view| {
                    let found = view.collection(DEFAULT_DATABASE_ID, &name).ok()?;
                    let property = |row: roost::pb::store::Collection| {
                        let property = row.properties.into_iter().find(|property| property.key == PROPERTY);
                        property.and_then(|property| property.value.parse().ok())
                    };
                    Some(Response::Collection(found.map(property)))
                })
                .await
            }
        }
    }

    /// Runs `query` as a linearizable read.
    async fn read(
        &self,
        deadline: std::time::Instant,
        query: impl FnOnce(View<'_>) -> Option<Response> + Send,
    ) -> Response {
        if self.raft.read_barrier(deadline).await.is_err() {
            return Response::Unknown;
        }
        self.raft.view().ok().and_then(query).unwrap_or(Response::Unknown)
    }

    fn to_response(&self, reply: Result<Vec<u8>, CallError>) -> Response {
        match reply {
            Ok(reply) => Response::Reply(reply),
            Err(CallError::Retry(RaftNodeError::NotLeader)) => self.not_leader(),
            // Rejected before it reached the Raft log.
            Err(CallError::Rejected(_)) => Response::NotNow,
            Err(CallError::Retry(_) | CallError::Committed(_)) => Response::Unknown,
        }
    }

    fn not_leader(&self) -> Response {
        Response::NotLeader(self.raft.leadership().borrow().leader)
    }
}
