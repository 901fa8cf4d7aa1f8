//! Collection DDL clients that use the Milvus API. Some collections are created and dropped repeatedly; others are
//! created only once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_state_machine::pb::common::{ErrorCode, KeyValuePair, Status};
use roost_state_machine::pb::milvus::{
    AlterCollectionRequest, CreateCollectionRequest, DescribeCollectionRequest, DropCollectionRequest,
};

use super::{CallOutcome, LoadContext, NodeConn, RETRY_DELAY, call_outcome, lock};
use crate::check::collection::{Input, Output};
use crate::history::Call;
use crate::support::client::new_collection;

/// Number of names in one epoch: few, so that clients conflict.
const NAMES: u64 = 2;
const THINK_MS: (u64, u64) = (20, 80);
const CREATE_INTERVAL: Duration = Duration::from_millis(300);
/// The property that is changed. Milvus has no property with this name.
const PROPERTY: &str = "chaos";
/// Milvus' code for a missing collection.
const NOT_FOUND: i32 = 100;
/// Milvus' message if a collection exists with other parameters.
const CONFLICT_MESSAGE: &str = "create duplicate collection with different parameters";

/// The outcome of a call to Milvus' API.
enum DdlOutcome {
    Completed(Output),
    NotSent,
    Unknown,
}

async fn call(conn: &NodeConn, name: &str, input: &Input) -> DdlOutcome {
    let mut milvus = conn.milvus.milvus.clone();
    let collection_name = name.to_owned();
    let classify = |status: Option<Status>, success: Output| match status {
        // DescribeCollection reports a missing collection only through the legacy error code.
        Some(status) if status.code == NOT_FOUND || status.error_code() == ErrorCode::CollectionNotExists => {
            DdlOutcome::Completed(Output::Missing)
        }
        Some(status) if status.code == 0 => DdlOutcome::Completed(success),
        Some(status) if status.reason.contains(CONFLICT_MESSAGE) => DdlOutcome::Completed(Output::Differs),
        // Any other error leaves it unknown whether the request was applied.
        _ => DdlOutcome::Unknown,
    };
    let from_status = |outcome| match outcome {
        CallOutcome::Completed(status) => classify(Some(status), Output::Done),
        CallOutcome::NotSent => DdlOutcome::NotSent,
        CallOutcome::Unknown(_) => DdlOutcome::Unknown,
    };
    match input {
        Input::Create => from_status(call_outcome(milvus.create_collection(new_collection(name))).await),
        Input::Drop => {
            let request = DropCollectionRequest { collection_name, ..Default::default() };
            from_status(call_outcome(milvus.drop_collection(request)).await)
        }
        Input::Alter(value) => {
            let properties = vec![KeyValuePair { key: PROPERTY.into(), value: value.to_string() }];
            let request = AlterCollectionRequest { collection_name, properties, ..Default::default() };
            from_status(call_outcome(milvus.alter_collection(request)).await)
        }
        Input::Look => {
            let request = DescribeCollectionRequest { collection_name, ..Default::default() };
            match call_outcome(milvus.describe_collection(request)).await {
                CallOutcome::Completed(response) => {
                    let property = response.properties.iter().find(|property| property.key == PROPERTY);
                    let value = property.and_then(|property| property.value.parse().ok());
                    classify(response.status, Output::There(value))
                }
                CallOutcome::NotSent => DdlOutcome::NotSent,
                CallOutcome::Unknown(_) => DdlOutcome::Unknown,
            }
        }
    }
}

pub async fn run_random_ddl(ctx: Arc<LoadContext>, number: usize) {
    while !ctx.is_stopped() {
        let epoch = ctx.epoch();
        let name = format!("c{}_{}", epoch.number, rand::random_range(0..NAMES));
        let input = match rand::random_range(0..12) {
            0..3 => Input::Create,
            3..5 => Input::Drop,
            5..7 => Input::Alter(ctx.unique_value()),
            _ => Input::Look,
        };
        let conn = ctx.conn(number);
        let called = ctx.clock.now();
        let answer = match call(&conn, &name, &input).await {
            DdlOutcome::Completed(output) => Some(Some(output)),
            DdlOutcome::Unknown => Some(None),
            DdlOutcome::NotSent => None,
        };
        let has_failed = !matches!(answer, Some(Some(_)));
        if let Some(output) = answer {
            let counter = if output.is_some() { &epoch.completed } else { &epoch.open };
            counter.fetch_add(1, Ordering::Relaxed);
            let answer = output.map(|output| (ctx.clock.now(), output));
            let by = format!("client {number} at place {}", conn.slot);
            lock(&epoch.collections).entry(name).or_default().push(Call { called, answer, input, by });
        }
        drop(epoch);
        let think_time = Duration::from_millis(rand::random_range(THINK_MS.0..THINK_MS.1));
        tokio::time::sleep(if has_failed { RETRY_DELAY } else { think_time }).await;
    }
}

/// Creates collections with unique names. Some requests are invalid and must be rejected.
pub async fn run_unique_creates(ctx: Arc<LoadContext>, number: usize) {
    for count in 0u64.. {
        if ctx.is_stopped() {
            return;
        }
        let epoch = ctx.epoch();
        let name = format!("d{}_{number}_{count}", epoch.number);
        let conn = ctx.conn(number);
        lock(&epoch.ddl).requested.insert(name.clone());
        let created = match count % 5 {
            4 => create_invalid(&conn, &name).await,
            _ => match call(&conn, &name, &Input::Create).await {
                DdlOutcome::Completed(Output::Done) => Some(true),
                DdlOutcome::NotSent => Some(false),
                DdlOutcome::Completed(_) | DdlOutcome::Unknown => None,
            },
        };
        {
            let mut ddl = lock(&epoch.ddl);
            match created {
                Some(true) => _ = ddl.acknowledged.insert(name),
                Some(false) => _ = ddl.rejected.insert(name),
                None => {}
            }
        }
        drop(epoch);
        tokio::time::sleep(CREATE_INTERVAL).await;
    }
}

/// Tries to create a collection without fields. Returns whether it was created, if that is known.
async fn create_invalid(conn: &NodeConn, name: &str) -> Option<bool> {
    let request = CreateCollectionRequest { collection_name: name.into(), ..CreateCollectionRequest::default() };
    match call_outcome(conn.milvus.milvus.clone().create_collection(request)).await {
        CallOutcome::Completed(status) => Some(status.code == 0),
        CallOutcome::NotSent => Some(false),
        CallOutcome::Unknown(_) => None,
    }
}
