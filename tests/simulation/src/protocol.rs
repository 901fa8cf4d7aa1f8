//! The protocol between the simulation's clients and a node: one question at a time per connection, each preceded by
//! its length. It replaces the listeners of roostd. Behind it, calls take the same path: proposer, read barrier,
//! oracle.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost::cluster::call::Call;
use roost::cluster::call_error::CallError;
use roost::cluster::leader::tso::Oracle;
use roost::cluster::proposer::Proposer;
use roost::cluster::replica;
use roost::cluster::replica::Replica;
use roost::pb::etcd::api::RangeRequest;
use roost::state::{Command, DEFAULT_DATABASE_ID, RequestId, View, keyspace};
use roost_raft::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use turmoil::net::TcpStream;

pub const PORT: u16 = 19530;
/// Timeout for a question.
const PATIENCE: Duration = Duration::from_secs(2);
/// The property of a collection that clients change and read.
pub const PROPERTY: &str = "simulation";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    Propose { request: RequestId, command: Command },
    Get { key: Vec<u8> },
    Look { name: String },
    Timestamps { count: u32 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// An encoded `Reply` of the state machine.
    Reply(Vec<u8>),
    Value(Option<Vec<u8>>),
    /// The outer `None` means that the collection does not exist. The inner value is its property.
    Collection(Option<Option<u64>>),
    Timestamp(u64),
    /// Not executed here: try that node.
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

/// One node's side of the protocol.
pub struct Handler {
    pub replica: Arc<dyn Replica>,
    pub proposer: Arc<Proposer>,
    pub oracle: Arc<Oracle>,
}

impl Handler {
    /// Answers questions on one connection until it breaks.
    pub async fn serve(self: Arc<Self>, mut stream: TcpStream) {
        while let Ok(question) = receive(&mut stream).await {
            let answer = self.answer(question).await;
            if send(&mut stream, &answer).await.is_err() {
                return;
            }
        }
    }

    async fn answer(&self, question: Question) -> Answer {
        // Based on the simulated clock: the process' own clock has not reached this time.
        let deadline = (Instant::now() + PATIENCE).into_std();
        match question {
            Question::Propose { request, command } => {
                let (principal, source) = (String::new(), "simulation".to_owned());
                let call = Call { request: Some(request), principal, source, deadline };
                self.replied(self.proposer.execute(&call, command).await)
            }
            Question::Timestamps { count } => match self.oracle.allocate(count, deadline).await {
                Ok(first) => Answer::Timestamp(first),
                Err(_) => self.not_leader(),
            },
            Question::Get { key } => {
                self.read(deadline, |view| {
                    let range = keyspace::range(view.as_ref(), &RangeRequest { key, ..RangeRequest::default() });
                    range.ok().map(|found| Answer::Value(found.kvs.into_iter().next().map(|row| row.value)))
                })
                .await
            }
            Question::Look { name } => {
                self.read(deadline, |view| {
                    let found = view.collection(DEFAULT_DATABASE_ID, &name).ok()?;
                    let property = |row: roost::pb::store::Collection| {
                        let property = row.properties.into_iter().find(|property| property.key == PROPERTY);
                        property.and_then(|property| property.value.parse().ok())
                    };
                    Some(Answer::Collection(found.map(property)))
                })
                .await
            }
        }
    }

    /// Makes a linearizable read of one view.
    async fn read(&self, deadline: std::time::Instant, with: impl FnOnce(View<'_>) -> Option<Answer> + Send) -> Answer {
        if self.replica.read_barrier(deadline).await.is_err() {
            return Answer::Unknown;
        }
        self.replica.view().ok().and_then(with).unwrap_or(Answer::Unknown)
    }

    fn replied(&self, reply: Result<Vec<u8>, CallError>) -> Answer {
        match reply {
            Ok(reply) => Answer::Reply(reply),
            Err(CallError::Retry(replica::Error::NotLeader)) => self.not_leader(),
            // Rejected before the log.
            Err(CallError::Rejected(_)) => Answer::NotNow,
            Err(CallError::Retry(_) | CallError::Committed(_)) => Answer::Unknown,
        }
    }

    fn not_leader(&self) -> Answer {
        Answer::NotLeader(self.replica.leadership().borrow().leader)
    }
}
