//! The simulation's workload: clients that call the cluster in a loop and record the history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use rand::RngExt;
use roost::pb::etcd::api::{DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, TxnResponse};
use roost::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost::state::keyspace::{CompactHistory, DeleteKeys, KeyspaceCommand, KeyspaceReply, PutKey, RunTxn};
use roost::state::{
    AllocId, AlterCollectionProperties, Command, CreateCollection, DEFAULT_PARTITION, DdlLimits, DropCollection, Reply,
};
use roost_chaos::check::order::Allocation;
use roost_chaos::check::{collection, key};
use roost_chaos::history::{Call, Nanos};
use roost_chaos::request::{encode_value, failed_swap_value, kv_value, parse_value, swap_txn};
use tokio::time::sleep;

use crate::client::Client;
use crate::protocol::{PROPERTY, Request, Response};
use crate::trace::Trace;

/// Few, so that clients conflict.
const KEYS: u64 = 5;
const NAMES: u64 = 2;
const THINK_MS: (u64, u64) = (5, 60);
const DDL_THINK_MS: (u64, u64) = (30, 150);
const ALLOC_THINK_MS: (u64, u64) = (10, 80);
/// One in this many timestamp requests starts at a random node. Otherwise a client would stay with a deposed leader for
/// as long as it responds, and never reach the new leader.
const RESET_LEADER_ONE_IN: u32 = 3;
/// Size of the values that are written to grow the Raft log.
const BULK_BYTES: usize = 32 << 10;
const BULK_INTERVAL: Duration = Duration::from_millis(10);
/// Number of revisions that a compaction keeps.
const KEPT_REVISIONS: i64 = 100;
const WRITES_PER_COMPACTION: u64 = 60;

/// The calls that the clients recorded.
#[derive(Default)]
pub struct History {
    pub keys: BTreeMap<String, Vec<Call<key::Input, key::Output>>>,
    pub collections: BTreeMap<String, Vec<Call<collection::Input, collection::Output>>>,
    pub timestamps: Vec<Allocation>,
    pub ids: Vec<Allocation>,
    pub answered: u64,
    pub open: u64,
}

pub struct LoadContext {
    pub seed: u64,
    pub trace: Trace,
    /// The addresses of the nodes.
    pub nodes: Vec<String>,
    pub history: Mutex<History>,
    pub stop: AtomicBool,
    /// While this is set, a client grows the Raft log by megabytes.
    pub bulk: AtomicBool,
    next_value: AtomicU64,
    /// The runner increments this to request a liveness probe, and waits for `probes_passed` to catch up.
    pub probes_requested: AtomicU64,
    pub probes_passed: AtomicU64,
}

impl LoadContext {
    pub fn new(seed: u64, nodes: Vec<String>, trace: Trace) -> Arc<Self> {
        Arc::new(LoadContext {
            seed,
            trace,
            nodes,
            history: Mutex::default(),
            stop: AtomicBool::new(false),
            bulk: AtomicBool::new(false),
            next_value: AtomicU64::new(0),
            probes_requested: AtomicU64::new(0),
            probes_passed: AtomicU64::new(0),
        })
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn now(&self) -> Nanos {
        u64::try_from(self.trace.now().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns a value that no other call writes.
    fn unique_value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }
}

/// A client loop, which runs until the workload is stopped.
pub type ClientTask = std::pin::Pin<Box<dyn Future<Output = ()>>>;

pub fn clients(ctx: &Arc<LoadContext>) -> Vec<ClientTask> {
    let mut number = 0;
    let mut client = || {
        number += 1;
        Client::new(ctx.clone(), number)
    };
    let mut tasks: Vec<ClientTask> = Vec::new();
    for _ in 0..4 {
        tasks.push(Box::pin(run_keys(client())));
    }
    for _ in 0..2 {
        tasks.push(Box::pin(run_collections(client())));
        tasks.push(Box::pin(run_timestamps(client())));
    }
    tasks.push(Box::pin(run_ids(client())));
    tasks.push(Box::pin(run_bulk_writes(client())));
    tasks.push(Box::pin(run_probes(client())));
    tasks
}

fn record_call<I: std::fmt::Debug, O: std::fmt::Debug>(
    client: &Client,
    label: &str,
    called: Nanos,
    input: I,
    output: Option<O>,
    select: impl FnOnce(&mut History) -> &mut Vec<Call<I, O>>,
) {
    let ctx = &client.ctx;
    ctx.trace.record(format_args!("{label} {input:?} since {called}: {output:?}"));
    let mut history = ctx.history.lock();
    *(if output.is_some() { &mut history.answered } else { &mut history.open }) += 1;
    let answer = output.map(|output| (ctx.now(), output));
    select(&mut history).push(Call { called, answer, input, by: String::new() });
}

async fn run_keys(mut client: Client) {
    let mut last_seen: BTreeMap<u64, Option<u64>> = BTreeMap::new();
    while !client.ctx.is_stopped() {
        let number = client.rng.random_range(0..KEYS);
        let expected = last_seen.get(&number).copied().flatten();
        let input = match client.rng.random_range(0..100) {
            0..40 => key::Input::Get,
            40..65 => key::Input::Put(client.ctx.unique_value()),
            65..90 => key::Input::Swap { expected, new: client.ctx.unique_value() },
            _ => key::Input::Delete,
        };
        let key = format!("k{number}");
        let called = client.ctx.now();
        let output = key_call(&mut client, &key, &input).await;
        if let Some(key::Output::Got(value) | key::Output::Swapped { found: value, .. }) = &output {
            last_seen.insert(number, *value);
        }
        if output.is_some() || input != key::Input::Get {
            record_call(&client, &key, called, input, output, |history| history.keys.entry(key.clone()).or_default());
        }
        client.think(THINK_MS).await;
    }
}

async fn key_call(client: &mut Client, key: &str, input: &key::Input) -> Option<key::Output> {
    let command = match input {
        key::Input::Get => {
            return match client.read(&Request::Get { key: key.into() }).await? {
                Response::Value(value) => Some(key::Output::Got(value.as_deref().and_then(parse_value))),
                _ => None,
            };
        }
        key::Input::Put(new) => {
            let request =
                PutRequest { key: key.into(), value: encode_value(*new), prev_kv: true, ..PutRequest::default() };
            KeyspaceCommand::Put(PutKey { request: request.encode_to_vec() })
        }
        key::Input::Delete => {
            let request = DeleteRangeRequest { key: key.into(), prev_kv: true, ..DeleteRangeRequest::default() };
            KeyspaceCommand::DeleteRange(DeleteKeys { request: request.encode_to_vec() })
        }
        key::Input::Swap { expected, new } => {
            KeyspaceCommand::Txn(RunTxn { request: swap_txn(key, *expected, *new).encode_to_vec() })
        }
    };
    let Reply::Keyspace(KeyspaceReply::Done(reply)) = client.propose(Command::Keyspace(command)).await? else {
        return None;
    };
    match input {
        key::Input::Get => None,
        key::Input::Put(_) => {
            let prev = PutResponse::decode(reply.as_slice()).ok()?.prev_kv;
            Some(key::Output::Was(prev.as_ref().and_then(kv_value)))
        }
        key::Input::Delete => {
            let prev = DeleteRangeResponse::decode(reply.as_slice()).ok()?.prev_kvs;
            Some(key::Output::Was(prev.first().and_then(kv_value)))
        }
        key::Input::Swap { .. } => {
            let reply = TxnResponse::decode(reply.as_slice()).ok()?;
            Some(key::Output::Swapped { done: reply.succeeded, found: failed_swap_value(&reply) })
        }
    }
}

async fn run_collections(mut client: Client) {
    while !client.ctx.is_stopped() {
        let name = format!("c{}", client.rng.random_range(0..NAMES));
        let input = match client.rng.random_range(0..12) {
            0..3 => collection::Input::Create,
            3..5 => collection::Input::Drop,
            5..8 => collection::Input::Alter(client.ctx.unique_value()),
            _ => collection::Input::Look,
        };
        let called = client.ctx.now();
        let output = collection_call(&mut client, &name, &input).await;
        if output.is_some() || input != collection::Input::Look {
            record_call(&client, &name, called, input, output, |history| {
                history.collections.entry(name.clone()).or_default()
            });
        }
        client.think(DDL_THINK_MS).await;
    }
}

async fn collection_call(client: &mut Client, name: &str, input: &collection::Input) -> Option<collection::Output> {
    let database = String::new();
    let collection = name.to_owned();
    let ts = client.ctx.now();
    let command = match input {
        collection::Input::Look => {
            return match client.read(&Request::Look { name: collection }).await? {
                Response::Collection(Some(property)) => Some(collection::Output::There(property)),
                Response::Collection(None) => Some(collection::Output::Missing),
                _ => None,
            };
        }
        collection::Input::Create => Command::CreateCollection(new_collection(name, ts)),
        collection::Input::Drop => Command::DropCollection(DropCollection { database, name: collection }),
        collection::Input::Alter(value) => {
            let set = vec![(PROPERTY.to_owned(), value.to_string())];
            let change = AlterCollectionProperties { database, collection, set, delete: Vec::new(), ts };
            Command::AlterCollectionProperties(change)
        }
    };
    match client.propose(command).await? {
        Reply::CollectionCreated { .. } | Reply::CollectionDropped { .. } | Reply::CollectionAltered { .. } => {
            Some(collection::Output::Done)
        }
        Reply::Rejected(roost::error::Rejection::CollectionDiffers { .. }) => Some(collection::Output::Differs),
        Reply::Rejected(roost::error::Rejection::CollectionNotFound { .. }) => Some(collection::Output::Missing),
        other => {
            client.ctx.trace.record(format_args!("{name} {input:?}: unexpected {other:?}"));
            None
        }
    }
}

fn new_collection(name: &str, ts: u64) -> CreateCollection {
    let field = |field_id, name: &str, data_type: DataType| FieldSchema {
        field_id,
        name: name.to_owned(),
        data_type: data_type.into(),
        ..FieldSchema::default()
    };
    let id = FieldSchema { is_primary_key: true, ..field(100, "id", DataType::Int64) };
    let fields = vec![id, field(101, "vector", DataType::FloatVector)];
    CreateCollection {
        database: String::new(),
        name: name.to_owned(),
        schema: CollectionSchema { name: name.to_owned(), fields, ..CollectionSchema::default() }.encode_to_vec(),
        shards: 1,
        consistency: 2,
        properties: Vec::new(),
        partitions: vec![DEFAULT_PARTITION.to_owned()],
        ts,
        limits: DdlLimits::default(),
    }
}

async fn run_timestamps(mut client: Client) {
    while !client.ctx.is_stopped() {
        let count = client.rng.random_range(1..50);
        let called = client.ctx.now();
        if client.rng.random_ratio(1, RESET_LEADER_ONE_IN) {
            client.reset_leader();
        }
        let request = Request::Timestamps { count };
        let first = client.call_leader(&request, |response| match response {
            Response::Timestamp(first) => Some(first),
            _ => None,
        });
        if let Some(first) = first.await {
            record_allocation(&client, "timestamps", called, first, count, |history| &mut history.timestamps);
        }
        client.think(ALLOC_THINK_MS).await;
    }
}

async fn run_ids(mut client: Client) {
    while !client.ctx.is_stopped() {
        let count = client.rng.random_range(1..20);
        let called = client.ctx.now();
        match client.propose(Command::AllocId(AllocId { count })).await {
            Some(Reply::IdsAllocated { first, count }) => {
                record_allocation(&client, "ids", called, first.unsigned_abs(), count, |history| &mut history.ids);
            }
            _ => client.ctx.history.lock().open += 1,
        }
        client.think(ALLOC_THINK_MS).await;
    }
}

fn record_allocation(
    client: &Client,
    label: &str,
    called: Nanos,
    first: u64,
    count: u32,
    select: impl FnOnce(&mut History) -> &mut Vec<Allocation>,
) {
    let ctx = &client.ctx;
    ctx.trace.record(format_args!("{label}: {count} from {first} since {called}"));
    let mut history = ctx.history.lock();
    history.answered += 1;
    let returned = ctx.now();
    select(&mut history).push(Allocation { called, returned, first, count: count.into(), by: label.to_owned() });
}

/// Grows the Raft log while `bulk` is set, and periodically compacts the etcd revisions that this creates.
async fn run_bulk_writes(mut client: Client) {
    let mut revision = 0;
    for count in 0u64.. {
        while !client.ctx.bulk.load(Ordering::Relaxed) {
            if client.ctx.is_stopped() {
                return;
            }
            sleep(BULK_INTERVAL).await;
        }
        let command = if count % WRITES_PER_COMPACTION == WRITES_PER_COMPACTION - 1 && revision > KEPT_REVISIONS {
            KeyspaceCommand::Compact(CompactHistory { revision: revision - KEPT_REVISIONS })
        } else {
            let key = format!("bulk{}", count % 4).into_bytes();
            let value = vec![b'x'; BULK_BYTES];
            KeyspaceCommand::Put(PutKey { request: PutRequest { key, value, ..PutRequest::default() }.encode_to_vec() })
        };
        if let Some(Reply::Keyspace(KeyspaceReply::Done(reply))) = client.propose(Command::Keyspace(command)).await {
            let header = PutResponse::decode(reply.as_slice()).ok().and_then(|reply| reply.header);
            revision = header.map_or(revision, |header| header.revision);
        }
        sleep(BULK_INTERVAL).await;
    }
}

/// Checks that the cluster accepts a write and that every node serves it.
async fn run_probes(mut client: Client) {
    while !client.ctx.is_stopped() {
        let probe_id = client.ctx.probes_requested.load(Ordering::Relaxed);
        if client.ctx.probes_passed.load(Ordering::Relaxed) < probe_id {
            let put = PutRequest { key: b"alive".to_vec(), value: encode_value(probe_id), ..PutRequest::default() };
            let mut alive = client
                .propose(Command::Keyspace(KeyspaceCommand::Put(PutKey { request: put.encode_to_vec() })))
                .await
                .is_some();
            for node in 0..client.ctx.nodes.len() {
                let request = Request::Get { key: b"alive".to_vec() };
                let response = client.call(node, &request).await;
                alive &= matches!(response, Ok(Response::Value(Some(value))) if value == encode_value(probe_id));
            }
            if alive {
                client.ctx.probes_passed.store(probe_id, Ordering::Relaxed);
            }
        }
        sleep(BULK_INTERVAL).await;
    }
}
