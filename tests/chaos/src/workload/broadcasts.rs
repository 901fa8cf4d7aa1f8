//! Clients that send broadcasts through every node. Each message goes to several vchannels, and some messages contend
//! for the same resource key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_state_machine::pb::messages::{BroadcastHeader, Message, MessageType, ResourceKey};
use roost_state_machine::pb::streaming::BroadcastRequest;
use roost_state_machine::pb::streaming::streaming_coord_broadcast_service_client::StreamingCoordBroadcastServiceClient;
use roost_state_machine::state::streaming::broadcast::message;
use roost_state_machine::state::{PCHANNELS, pchannel_name};
use tokio::time::sleep;
use tonic::Request;

use super::{CALL_TIMEOUT, CallOutcome, LoadContext, RETRY_DELAY, call_outcome, lock};
use crate::check::broadcast::AckedBroadcast;
use crate::support::client::channel;

/// Number of resources that callers compete for.
const RESOURCES: u32 = 3;
/// Minimum and maximum number of vchannels of one broadcast.
const VCHANNELS: (usize, usize) = (2, 5);
const THINK_TIME: Duration = Duration::from_millis(50);

pub async fn run(ctx: Arc<LoadContext>, number: usize) {
    while !ctx.is_stopped() {
        // Keep the epoch open until the response, because it is checked against the WALs once it closes.
        let epoch = ctx.epoch();
        let mut client = StreamingCoordBroadcastServiceClient::new(channel(&ctx.conn(number).internal));
        let mut request = Request::new(BroadcastRequest { message: Some(random_message(ctx.unique_value())) });
        request.set_timeout(CALL_TIMEOUT);
        match call_outcome(client.broadcast(request)).await {
            CallOutcome::Completed(response) => {
                let vchannels = response.results.into_keys().collect();
                lock(&epoch.broadcasts).push(AckedBroadcast { id: response.broadcast_id, vchannels });
                epoch.completed.fetch_add(1, Ordering::Relaxed);
                drop(epoch);
                sleep(THINK_TIME).await;
            }
            CallOutcome::NotSent => sleep(RETRY_DELAY).await,
            CallOutcome::Unknown(_) => {
                epoch.open.fetch_add(1, Ordering::Relaxed);
                drop(epoch);
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Returns a message for random vchannels that locks one resource key.
fn random_message(value: u64) -> Message {
    let count = rand::random_range(VCHANNELS.0..=VCHANNELS.1);
    let numbers: BTreeSet<u16> = (0..count).map(|_| rand::random_range(0..PCHANNELS)).collect();
    let resource = rand::random_range(0..RESOURCES);
    let header = BroadcastHeader {
        vchannels: numbers.into_iter().map(|number| format!("{}_7v0", pchannel_name(number))).collect(),
        resource_keys: vec![ResourceKey {
            domain: 2,
            key: format!("default:chaos{resource}"),
            shared: rand::random_range(0..3) == 0,
        }],
        ..BroadcastHeader::default()
    };
    let properties = message::properties(MessageType::CreateCollection, &header);
    let header = (message::BROADCAST_HEADER.to_owned(), message::encode_header(&header));
    Message { payload: value.to_be_bytes().to_vec(), properties: properties.into_iter().chain([header]).collect() }
}
