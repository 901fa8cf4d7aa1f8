//! Fixtures for the watch tests. Each test has its own node and controls when its streams are read.

mod exact;
mod protocol;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt;
use prost::Message;
use roost_cluster::budget::{CallGuard, CallerGroup, MemoryBudget, MemoryCharge};
use roost_cluster::raft_node::{Proposal, RaftNode};
use roost_cluster::rpc::encoded::EncodedMessage;
use roost_cluster::testing::SoloRaftNode;
use roost_platform::process::shutdown::{self, ShutdownTrigger};
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::watch_request::RequestUnion;
use roost_state_machine::pb::etcd::api::*;
use roost_state_machine::pb::etcd::kv;
use roost_state_machine::state::keyspace::{CompactHistory, RunTxn};
use roost_state_machine::state::keyspace::{KeyspaceCommand, KeyspaceReply};
use roost_state_machine::state::{Command, Entry, Reply};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::hub::{WatchHub, WatchLimits};
use super::stream::WatchStream;
use crate::HeaderBuilder;

const TIMEOUT: Duration = Duration::from_secs(30);

/// One node, its hub, and all changes that the node made.
struct Node {
    raft: Arc<SoloRaftNode>,
    hub: Arc<WatchHub>,
    stop: ShutdownTrigger,
    rows: BTreeMap<Vec<u8>, kv::KeyValue>,
    revision: i64,
    /// Changes by revision, with previous values.
    changes: BTreeMap<i64, Vec<kv::Event>>,
    written: usize,
}

impl Node {
    async fn start(bounds: WatchLimits) -> Self {
        let raft = SoloRaftNode::new();
        raft.lead(1);
        let hub = WatchHub::with_limits(raft.clone(), bounds);
        let (stop, stopped) = shutdown::channel();
        tokio::spawn(hub.clone().run(stopped));
        let rows = BTreeMap::new();
        let changes = BTreeMap::new();
        Node { raft, hub, stop, rows, revision: 1, changes, written: 0 }
    }

    async fn submit(&self, command: KeyspaceCommand) -> KeyspaceReply {
        let request = None;
        let principal = String::new();
        let source = String::new();
        let entry = Entry { at_ms: 1, request, principal, source, command: Command::Keyspace(command) };
        let command = entry.encode().unwrap().into();
        let proposal = Proposal { command, min_apply_version: 0, urgent: false, term: None };
        let applied = self.raft.propose(proposal).await.unwrap();
        match Reply::decode(&applied.reply).unwrap() {
            Reply::Keyspace(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Puts (`true`) and deletes keys in one revision. Returns the newest revision.
    async fn write(&mut self, writes: &[(&[u8], bool)]) -> i64 {
        self.write_sized(writes, 0).await
    }

    /// Writes as [`Node::write`] does, with values of at least `bytes`.
    async fn write_sized(&mut self, writes: &[(&[u8], bool)], bytes: usize) -> i64 {
        let mut success = Vec::new();
        let mut events = Vec::new();
        let revision = self.revision + 1;
        let writes: BTreeMap<&[u8], bool> = writes.iter().copied().collect();
        for (key, put) in writes {
            let prev_kv = self.rows.get(key).cloned();
            let key = key.to_vec();
            if !put {
                success.push(Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() }));
                if self.rows.remove(&key).is_some() {
                    let kv = Some(kv::KeyValue { key, mod_revision: revision, ..Default::default() });
                    events.push(kv::Event { r#type: 1, kv, prev_kv });
                }
                continue;
            }
            self.written += 1;
            let number = self.written.to_string();
            let value = ["0".repeat(bytes).as_bytes(), number.as_bytes()].concat();
            success.push(Op::RequestPut(PutRequest { key: key.clone(), value: value.clone(), ..Default::default() }));
            let row = kv::KeyValue {
                key: key.clone(),
                create_revision: prev_kv.as_ref().map_or(revision, |prev| prev.create_revision),
                mod_revision: revision,
                version: prev_kv.as_ref().map_or(1, |prev| prev.version + 1),
                value,
                lease: 0,
            };
            self.rows.insert(key, row.clone());
            events.push(kv::Event { r#type: 0, kv: Some(row), prev_kv });
        }
        let success = success.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        let request = TxnRequest { success, ..Default::default() };
        let reply = self.submit(KeyspaceCommand::Txn(RunTxn { request: request.encode_to_vec() })).await;
        assert!(matches!(reply, KeyspaceReply::Done(_)), "{reply:?}");
        if !events.is_empty() {
            self.revision = revision;
            self.changes.insert(revision, events);
        }
        self.revision
    }

    async fn compact(&self, revision: i64) {
        let reply = self.submit(KeyspaceCommand::Compact(CompactHistory { revision })).await;
        assert!(matches!(reply, KeyspaceReply::Compacted { .. }), "{reply:?}");
        self.raft.wait_compacted(u64::MAX).await;
    }

    fn open(&self) -> Client {
        self.open_with_budget(&MemoryBudget::new(1 << 30, u64::MAX))
    }

    fn open_with_budget(&self, budget: &Arc<MemoryBudget>) -> Client {
        let account = budget.open_account(CallerGroup::Milvus, None);
        let charge = MemoryCharge::new(&account, 0);
        let (send, request) = mpsc::unbounded_channel();
        let registration = self.hub.register().unwrap();
        let inbound = UnboundedReceiverStream::new(request);
        let stream = WatchStream::new(HeaderBuilder::new(self.raft.clone()), registration, inbound, charge);
        Client { send, stream, _call: CallGuard::new(&account) }
    }

    /// Waits until the hub has passed on all changes.
    async fn settle(&self) {
        let mut position = self.hub.position();
        let reached = position.wait_for(|position| *position >= self.revision);
        timeout(TIMEOUT, reached).await.unwrap().unwrap();
    }
}

/// One client's stream.
struct Client {
    send: mpsc::UnboundedSender<Result<WatchRequest, Status>>,
    stream: WatchStream<UnboundedReceiverStream<Result<WatchRequest, Status>>>,
    _call: CallGuard,
}

impl Client {
    fn send(&self, union: RequestUnion) {
        self.send.send(Ok(WatchRequest { request_union: Some(union) })).unwrap();
    }

    fn create(&self, request: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request));
    }

    fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    async fn next(&mut self) -> WatchResponse {
        let frame = timeout(TIMEOUT, self.stream.next()).await.expect("nothing came").unwrap().unwrap();
        decode(frame)
    }

    /// Creates a watcher and reads the answer.
    async fn watch(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.create(request);
        self.next().await
    }

    /// Returns whether no response is ready.
    async fn is_idle(&mut self) -> bool {
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        self.stream.next().now_or_never().is_none()
    }
}

fn decode(frame: super::deliver::WatchFrame) -> WatchResponse {
    let length = frame.encoded_len();
    let mut buffer = BytesMut::new();
    frame.write_to(&mut buffer);
    assert_eq!(buffer.len(), length);
    WatchResponse::decode(buffer).unwrap()
}

fn create_request(key: &[u8], range_end: &[u8], start_revision: i64) -> WatchCreateRequest {
    let key = key.to_vec();
    let range_end = range_end.to_vec();
    WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}
