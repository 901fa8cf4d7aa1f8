//! Clients of the etcd API that work through a whole move, each at another node, and check every answer.
//!
//! A writer counts in one key. Like Woodpecker, it compares the revision that it remembers. Each step also adds a key
//! and deletes an older one. A watcher follows the first writer, and reads again when it is told "compacted".

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures::StreamExt;
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::watch_request::RequestUnion;
use roost_state_machine::pb::etcd::api::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use roost_state_machine::pb::etcd::kv::KeyValue;
use tokio::task::JoinSet;
use tonic::Status;

use super::env::MoveEnv;
use crate::support::etcd::{EtcdClient, timed};
use crate::support::old_milvus::EtcdEndpoints;
use crate::support::soon;

const PREFIX: &str = "by-dev/meta/streamingnode-meta/wal/traffic/";
const WRITERS: usize = 3;
const KEPT_STEPS: i64 = 8;
/// Leaves most of the machine to the servers.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

pub fn owns(key: &[u8]) -> bool {
    key.starts_with(PREFIX.as_bytes())
}

fn counter_key(writer: usize) -> String {
    format!("{PREFIX}{writer}/counter")
}

fn step_key(writer: usize, step: i64) -> String {
    format!("{PREFIX}{writer}/step/{step:09}")
}

#[derive(Default)]
struct Progress {
    written: [AtomicI64; WRITERS],
    watched: AtomicI64,
    failed_writes: AtomicU32,
    is_stopped: AtomicBool,
}

pub struct Traffic {
    progress: Arc<Progress>,
    writers: JoinSet<()>,
    watcher: JoinSet<()>,
}

impl Traffic {
    pub fn start(env: &MoveEnv) -> Self {
        let mut traffic = Traffic { progress: Arc::default(), writers: JoinSet::new(), watcher: JoinSet::new() };
        for writer in 0..WRITERS {
            traffic.writers.spawn(write(env.roost_from(writer), writer, traffic.progress.clone()));
        }
        traffic.watcher.spawn(watch(env.roost_from(1), traffic.progress.clone()));
        traffic
    }

    /// Waits until each client has done something new. One whose check has failed has printed why.
    pub async fn wait_for_progress(&self) {
        for count in self.progress.written.iter().chain([&self.progress.watched]) {
            let goal = count.load(SeqCst) + 2;
            soon("the clients of etcd go on", async || (count.load(SeqCst) >= goal).then_some(())).await;
        }
    }

    /// Returns the number of writes that have failed.
    pub async fn finish(self) -> u32 {
        self.wait_for_progress().await;
        let Traffic { progress, writers, watcher: _watcher } = self;
        progress.is_stopped.store(true, SeqCst);
        writers.join_all().await;
        let last = progress.written[0].load(SeqCst);
        soon("the watcher has the last write", async || (progress.watched.load(SeqCst) == last).then_some(())).await;
        progress.failed_writes.load(SeqCst)
    }
}

async fn write(etcd: EtcdEndpoints, writer: usize, progress: Arc<Progress>) {
    let key = counter_key(writer);
    // The revision of each step.
    let mut revisions = vec![0];
    while !progress.is_stopped.load(SeqCst) {
        let step = revisions.len() as i64;
        let known = *revisions.last().unwrap();
        let txn = step_txn(writer, step, known);
        let mut is_in_doubt = false;
        let reply = loop {
            let txn = txn.clone();
            match etcd.call(|mut client| async move { timed(client.kv.txn(txn)).await }).await {
                Ok(reply) => break reply,
                Err(status) => eprintln!("step {step} of writer {writer} has failed: {status}"),
            }
            progress.failed_writes.fetch_add(1, SeqCst);
            is_in_doubt = true;
        };
        let mut revision = reply.header.unwrap().revision;
        if !reply.succeeded {
            let found = etcd.get(&key).await.unwrap_or_default();
            assert!(is_in_doubt && found.version == step, "step {step} after revision {known} finds {found:?}");
            revision = found.mod_revision;
        }
        assert!(revision > known, "revision {revision} follows {known}");
        revisions.push(revision);
        progress.written[writer].store(step, SeqCst);
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
    assert_eq!(etcd.get_prefix(&format!("{PREFIX}{writer}/")).await, expected_keys(writer, &revisions));
}

fn step_txn(writer: usize, step: i64, known_revision: i64) -> TxnRequest {
    let put = |key: String| PutRequest { key: key.into(), value: step.to_string().into(), ..PutRequest::default() };
    let delete = DeleteRangeRequest { key: step_key(writer, step - KEPT_STEPS).into(), ..Default::default() };
    let requests = [
        Request::RequestPut(put(counter_key(writer))),
        Request::RequestPut(put(step_key(writer, step))),
        Request::RequestDeleteRange(delete),
    ];
    TxnRequest {
        compare: vec![EtcdEndpoints::unchanged(&counter_key(writer), known_revision)],
        success: requests.map(|request| RequestOp { request: Some(request) }).into(),
        failure: Vec::new(),
    }
}

fn expected_keys(writer: usize, revisions: &[i64]) -> Vec<KeyValue> {
    let last = revisions.len() as i64 - 1;
    let row = |key: String, created: i64, step: i64| KeyValue {
        key: key.into(),
        create_revision: revisions[created as usize],
        mod_revision: revisions[step as usize],
        version: step - created + 1,
        value: step.to_string().into(),
        lease: 0,
    };
    let steps = ((last - KEPT_STEPS + 1).max(1)..=last).map(|step| row(step_key(writer, step), step, step));
    [row(counter_key(writer), 1, last)].into_iter().chain(steps).collect()
}

async fn watch(etcd: EtcdEndpoints, progress: Arc<Progress>) {
    let mut position = 0;
    loop {
        let read = |mut client: EtcdClient| async move {
            timed(client.kv.range(RangeRequest { key: counter_key(0).into(), ..RangeRequest::default() })).await
        };
        let listed = etcd.insist(read).await;
        let revision = listed.header.unwrap().revision;
        let version = listed.kvs.first().map_or(0, |row| row.version);
        // Milvus' discovery ignores what has a lower revision than it knows.
        assert!(revision >= position, "a read has revision {revision} after {position}");
        assert!(progress.watched.swap(version, SeqCst) <= version, "a read is behind the watch");
        position = revision;
        while etcd.call(|client| follow(client, &mut position, &progress)).await.is_err() {}
    }
}

/// Ends without an error when it is told "compacted".
async fn follow(mut client: EtcdClient, position: &mut i64, progress: &Progress) -> Result<(), Status> {
    let create = WatchCreateRequest { key: counter_key(0).into(), start_revision: *position + 1, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stream = timed(client.watch.watch(tokio_stream::once(request).chain(tokio_stream::pending()))).await?;
    while let Some(response) = stream.message().await? {
        if response.compact_revision != 0 {
            return Ok(());
        }
        if response.canceled {
            break;
        }
        for row in response.events.into_iter().filter_map(|event| event.kv) {
            assert_eq!(progress.watched.swap(row.version, SeqCst) + 1, row.version, "the watcher gets {row:?}");
            *position = row.mod_revision;
        }
    }
    Err(Status::unavailable("the watch has ended"))
}
