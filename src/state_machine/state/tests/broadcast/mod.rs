//! Tests of broadcasts: examples, stored bytes, and comparisons with a model.

mod closing;
mod examples;
mod golden;
mod mirror_test;
mod model_test;
pub mod outbox;
mod positions;
mod replicate;

use crate::state::streaming::broadcast::BeginBroadcasts;
use crate::state::streaming::broadcast::{AckBroadcast, ResourceKey, SubmitBroadcast};
use crate::state::testing::*;
use crate::state::*;

/// Expands a single letter to a vchannel name of this cluster. Other names are returned unchanged.
fn vchannel(name: &str) -> String {
    match name.as_bytes() {
        [letter @ b'a'..=b'z'] => format!("by-dev-rootcoord-dml_{}_7v0", letter % 16),
        _ => name.to_owned(),
    }
}

fn submit(vchannels: &[&str], keys: &[ResourceKey]) -> SubmitBroadcast {
    SubmitBroadcast {
        message_type: 5,
        payload: vec![1, 2, 3],
        properties: vec![("_t".into(), "5".into())],
        vchannels: vchannels.iter().map(|name| vchannel(name)).collect(),
        keys: keys.to_vec(),
        ack_sync_up: false,
    }
}

fn command(command: BroadcastCommand) -> Command {
    Command::Broadcast(command)
}

fn collection(name: &str) -> Vec<ResourceKey> {
    vec![ResourceKey::database("default", true), ResourceKey::collection("default", name)]
}

fn acked(id: i64, vchannels: &[&str], finish: bool) -> BroadcastCommand {
    let checkpoints = vchannels.iter().map(|name| (vchannel(name), vec![7])).collect();
    BroadcastCommand::Acked(AckBroadcast { id, checkpoints, finish })
}

impl World {
    fn submit_task(&mut self, submit: SubmitBroadcast) -> i64 {
        match self.run(command(BroadcastCommand::Submit(submit))) {
            Reply::Broadcast(BroadcastReply::Submitted { id }) => id,
            reply => panic!("{reply:?}"),
        }
    }

    fn broadcast(&mut self, request: BroadcastCommand) -> BroadcastReply {
        match self.run(command(request)) {
            Reply::Broadcast(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    fn begin_tasks(&mut self, ids: &[i64]) -> Vec<i64> {
        match self.broadcast(BroadcastCommand::Begin(BeginBroadcasts { ids: ids.to_vec() })) {
            BroadcastReply::Begun { ids } => ids,
            reply => panic!("{reply:?}"),
        }
    }
}
