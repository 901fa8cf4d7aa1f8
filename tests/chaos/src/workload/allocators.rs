//! Clients that allocate ids, and timestamps through each API of the TSO.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_cluster::client::Timestamps;
use roost_state_machine::pb::tso::AllocateRequest;
use roost_state_machine::pb::tso::timestamp_client::TimestampClient;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::{CALL_TIMEOUT, Epoch, LoadContext, NodeConn, RETRY_DELAY, lock};
use crate::check::order::Allocation;
use crate::support::client::{ClientError, channel};

const THINK_TIME: Duration = Duration::from_millis(8);
/// A stream to a node that hangs is replaced after this time.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
enum Kind {
    Timestamps,
    Ids,
}

/// Repeats a call that returns the first of several consecutive numbers.
async fn run_allocator<F>(
    ctx: Arc<LoadContext>,
    kind: Kind,
    by: String,
    max_count: u32,
    call: impl Fn(Arc<LoadContext>, u32) -> F,
) where
    F: Future<Output = Option<u64>>,
{
    while !ctx.is_stopped() {
        let epoch = ctx.epoch();
        let called = ctx.clock.now();
        let count = rand::random_range(1..=max_count);
        let delay = match timeout(CALL_TIMEOUT, call(ctx.clone(), count)).await {
            Ok(Some(first)) => {
                record(&ctx, &epoch, kind, &by, called, first, count);
                THINK_TIME
            }
            _ => RETRY_DELAY,
        };
        drop(epoch);
        tokio::time::sleep(delay).await;
    }
}

fn record(ctx: &LoadContext, epoch: &Epoch, kind: Kind, by: &str, called: u64, first: u64, count: u32) {
    epoch.completed.fetch_add(1, Ordering::Relaxed);
    let alloc = Allocation { called, returned: ctx.clock.now(), first, count: count.into(), by: by.to_owned() };
    let numbers = match kind {
        Kind::Timestamps => &epoch.timestamps,
        Kind::Ids => &epoch.ids,
    };
    lock(numbers).push(alloc);
}

/// Allocates one timestamp on behalf of the test runner, and records the call in the history.
pub async fn probe_timestamp(ctx: &LoadContext, epoch: &Epoch, conn: &NodeConn) {
    let called = ctx.clock.now();
    if let Ok(Ok(first)) = timeout(CALL_TIMEOUT, conn.milvus.timestamp()).await {
        let by = format!("runner at place {}", conn.slot);
        record(ctx, epoch, Kind::Timestamps, &by, called, first, 1);
    }
}

pub async fn milvus_timestamps(ctx: Arc<LoadContext>, number: usize) {
    let call = |ctx: Arc<LoadContext>, _| async move { ctx.conn(number).milvus.timestamp().await.ok() };
    run_allocator(ctx, Kind::Timestamps, format!("milvus {number}"), 1, call).await;
}

pub async fn batch_timestamps(ctx: Arc<LoadContext>, number: usize) {
    let call = |ctx: Arc<LoadContext>, count| async move { ctx.conn(number).milvus.timestamps(count).await.ok() };
    run_allocator(ctx, Kind::Timestamps, format!("rootcoord {number}"), 500, call).await;
}

pub async fn ids(ctx: Arc<LoadContext>, number: usize) {
    let call = |ctx: Arc<LoadContext>, count| async move {
        let alloc: Result<i64, ClientError> = ctx.conn(number).milvus.ids(count).await;
        alloc.ok().map(i64::cast_unsigned)
    };
    run_allocator(ctx, Kind::Ids, format!("ids {number}"), 20, call).await;
}

/// Uses the client library, which merges its callers into one stream to the leader.
pub async fn library_timestamps(ctx: Arc<LoadContext>, internal: Vec<String>) {
    let library = Timestamps::new(internal, None);
    let call = |_, count| {
        let library = library.clone();
        async move { library.allocate(count, CALL_TIMEOUT).await.ok() }
    };
    tokio::join!(
        run_allocator(ctx.clone(), Kind::Timestamps, "library 0".into(), 7, call),
        run_allocator(ctx.clone(), Kind::Timestamps, "library 1".into(), 7, call),
    );
}

/// Uses a long-lived stream through one node, with one request at a time.
pub async fn streamed_timestamps(ctx: Arc<LoadContext>, number: usize) {
    while !ctx.is_stopped() {
        let (requests, receiver) = mpsc::channel(1);
        let conn = ctx.conn(number);
        let mut client = TimestampClient::new(channel(&conn.internal));
        let open = timeout(STREAM_TIMEOUT, client.allocate(ReceiverStream::new(receiver)));
        if let Ok(Ok(stream)) = open.await {
            let mut responses = stream.into_inner();
            for id in 1.. {
                let called = ctx.clock.now();
                let count = rand::random_range(1..=100);
                let epoch = ctx.epoch();
                if ctx.is_stopped() || requests.send(AllocateRequest { id, count }).await.is_err() {
                    break;
                }
                let response = timeout(STREAM_TIMEOUT, responses.message()).await;
                let Ok(Ok(Some(response))) = response else { break };
                if response.error.is_empty() {
                    record(&ctx, &epoch, Kind::Timestamps, &format!("stream {number}"), called, response.first, count);
                }
                drop(epoch);
                tokio::time::sleep(THINK_TIME).await;
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
