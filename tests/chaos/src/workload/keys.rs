//! Key-value clients that use the etcd API: put, get, compare-and-swap and delete.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader};

use super::{CALL_TIMEOUT, CallOutcome, Epoch, LoadContext, NodeConn, RETRY_DELAY, WATCH_PREFIX, call_outcome, lock};
use crate::check::key::{Input, Output};
use crate::check::order::Allocation;
use crate::check::watch::Write;
use crate::history::{Call, Nanos};
pub use crate::request::kv_value;
use crate::request::{encode_value, failed_swap_value, swap_txn};

/// Number of keys in one epoch: few, so that clients conflict.
const KEYS: u64 = 4;
const THINK_MS: (u64, u64) = (4, 24);

/// Encodes a revision as `(first, count)` for [`crate::check::order::check_ascending`]. A write's revision must be
/// greater than every revision observed before it, whereas a read's may be equal.
fn revision_of_write(revision: i64) -> (u64, u64) {
    (revision.unsigned_abs() * 2, 1)
}

fn revision_of_read(revision: i64) -> (u64, u64) {
    (revision.unsigned_abs() * 2 + 1, 0)
}

struct KeyResponse {
    output: Output,
    revision: i64,
    /// The value written, `Some(None)` for a delete, or `None` if the call changed nothing.
    write: Option<Option<u64>>,
}

pub async fn run(ctx: Arc<LoadContext>, number: usize) {
    // The value that this client expects for each key, used in its swaps.
    let mut expected_values: HashMap<String, Option<u64>> = HashMap::new();
    while !ctx.is_stopped() {
        let epoch = ctx.epoch();
        let key = format!("{WATCH_PREFIX}{}/k{}", epoch.number, rand::random_range(0..KEYS));
        let expected = expected_values.get(&key).copied().flatten();
        let input = match rand::random_range(0..100) {
            0..45 => Input::Get,
            45..70 => Input::Put(ctx.unique_value()),
            70..92 => Input::Swap { expected, new: ctx.unique_value() },
            _ => Input::Delete,
        };
        let conn = ctx.conn(number);
        let caller = format!("client {number} at place {}", conn.slot);
        let called = ctx.clock.now();
        let result = call(&conn, &key, &input).await;
        let returned = ctx.clock.now();
        let has_failed = !matches!(result, CallOutcome::Completed(_));
        if let CallOutcome::Completed(KeyResponse {
            output: Output::Got(value) | Output::Swapped { found: value, .. },
            ..
        }) = &result
        {
            expected_values.insert(key.clone(), *value);
        }
        record(&epoch, &key, input, caller, called, returned, result);
        drop(epoch);
        let think_time = Duration::from_millis(rand::random_range(THINK_MS.0..THINK_MS.1));
        tokio::time::sleep(if has_failed { RETRY_DELAY } else { think_time }).await;
        if expected_values.len() > 64 {
            expected_values.clear();
        }
    }
}

fn record(
    epoch: &Epoch,
    key: &str,
    input: Input,
    caller: String,
    called: Nanos,
    returned: Nanos,
    result: CallOutcome<KeyResponse>,
) {
    let answer = match result {
        CallOutcome::NotSent => return,
        CallOutcome::Unknown(_) => {
            epoch.open.fetch_add(1, Ordering::Relaxed);
            None
        }
        CallOutcome::Completed(outcome) => {
            epoch.completed.fetch_add(1, Ordering::Relaxed);
            let wrote = outcome.write.is_some();
            let (first, count) =
                if wrote { revision_of_write(outcome.revision) } else { revision_of_read(outcome.revision) };
            let caller = format!("{caller}, {input:?} of {key}");
            lock(&epoch.revisions).push(Allocation { called, returned, first, count, by: caller });
            if let Some(value) = outcome.write {
                lock(&epoch.writes).push(Write { revision: outcome.revision, key: key.to_owned(), value });
            }
            Some((returned, outcome.output))
        }
    };
    lock(&epoch.keys).entry(key.to_owned()).or_default().push(Call { called, answer, input, by: caller });
}

async fn call(conn: &NodeConn, key: &str, input: &Input) -> CallOutcome<KeyResponse> {
    let mut kv = conn.kv.clone();
    match input {
        Input::Get => {
            let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
            map_outcome(call_outcome(kv.range(request)).await, |response| {
                to_response(Output::Got(response.kvs.first().and_then(kv_value)), response.header, None)
            })
        }
        Input::Put(new) => {
            let prev_kv = new % 2 == 0;
            let request = PutRequest { key: key.into(), value: encode_value(*new), prev_kv, ..PutRequest::default() };
            map_outcome(call_outcome(kv.put(request)).await, |response| {
                let prev = response.prev_kv.as_ref().and_then(kv_value);
                to_response(if prev_kv { Output::Was(prev) } else { Output::Done }, response.header, Some(Some(*new)))
            })
        }
        Input::Delete => {
            let request = DeleteRangeRequest { key: key.into(), prev_kv: true, ..DeleteRangeRequest::default() };
            map_outcome(call_outcome(kv.delete_range(request)).await, |response| {
                let prev = response.prev_kvs.first().and_then(kv_value);
                to_response(Output::Was(prev), response.header, (response.deleted > 0).then_some(None))
            })
        }
        Input::Swap { expected, new } => {
            map_outcome(call_outcome(kv.txn(swap_txn(key, *expected, *new))).await, |response| {
                let done = response.succeeded;
                let found = failed_swap_value(&response);
                to_response(Output::Swapped { done, found }, response.header, done.then_some(Some(*new)))
            })
        }
    }
}

fn map_outcome<T, U>(result: CallOutcome<T>, convert: impl FnOnce(T) -> U) -> CallOutcome<U> {
    match result {
        CallOutcome::Completed(response) => CallOutcome::Completed(convert(response)),
        CallOutcome::NotSent => CallOutcome::NotSent,
        CallOutcome::Unknown(status) => CallOutcome::Unknown(status),
    }
}

fn to_response(output: Output, header: Option<ResponseHeader>, write: Option<Option<u64>>) -> KeyResponse {
    KeyResponse { output, revision: header.map_or(0, |header| header.revision), write }
}

/// Reads a key on behalf of the test runner, and records the call in the history.
pub async fn read_key(ctx: &LoadContext, epoch: &Epoch, conn: &NodeConn, key: &str) -> Option<Option<u64>> {
    let called = ctx.clock.now();
    let result = call(conn, key, &Input::Get).await;
    let value = match &result {
        CallOutcome::Completed(KeyResponse { output: Output::Got(value), .. }) => Some(*value),
        _ => None,
    };
    record(epoch, key, Input::Get, format!("reader at place {}", conn.slot), called, ctx.clock.now(), result);
    value
}

/// Writes a key that is not checked. Returns its revision.
pub async fn write_key(conn: &NodeConn, key: &str, value: Vec<u8>) -> Option<i64> {
    let request = PutRequest { key: key.into(), value, ..PutRequest::default() };
    let response = tokio::time::timeout(CALL_TIMEOUT, conn.kv.clone().put(request)).await.ok()?.ok()?;
    Some(response.into_inner().header?.revision)
}
