//! The appends that a slow log has not finished. A node of Milvus makes those of a stream at the same time, so they
//! share a sync of the log. Only a message that changes a shard locks its vchannel until the log has it.

use std::collections::BTreeMap;
use std::time::Duration;

use roost_core::pb::messages::MessageType;
use roost_core::pb::streaming::ProduceMessageRequest;
use tokio::time::Instant;

use super::message;

/// The unfinished appends of one stream.
#[derive(Default)]
pub struct PendingAppends {
    /// By their end, then in the order of their arrival.
    queue: BTreeMap<(Instant, u64), ProduceMessageRequest>,
    arrived: u64,
    /// The end of the last append to each vchannel.
    busy_until: BTreeMap<String, Instant>,
}

fn locks_vchannel(kind: MessageType) -> bool {
    use MessageType::*;
    matches!(
        kind,
        CreateCollection | DropCollection | CreatePartition | DropPartition | AlterCollection | ManualFlush | FlushAll
    )
}

impl PendingAppends {
    pub fn push(&mut self, request: ProduceMessageRequest, takes: Duration) {
        let now = Instant::now();
        let properties = request.message.as_ref().map(|message| &message.properties);
        let vchannel = properties.and_then(message::vchannel).unwrap_or_default();
        let busy_until = self.busy_until.entry(vchannel.to_owned()).or_insert(now);
        *busy_until = match properties.and_then(message::kind).is_some_and(locks_vchannel) {
            true => now.max(*busy_until) + takes,
            false => (now + takes).max(*busy_until),
        };
        self.arrived += 1;
        self.queue.insert((*busy_until, self.arrived), request);
    }

    /// Waits for the next append that ends. Returns `None` if there is none.
    pub async fn next(&mut self) -> Option<ProduceMessageRequest> {
        let Some(((end, _), _)) = self.queue.first_key_value() else {
            self.busy_until.clear();
            return None;
        };
        // The timer would add a millisecond to a log that is not slow.
        if *end > Instant::now() {
            tokio::time::sleep_until(*end).await;
        }
        self.queue.pop_first().map(|(_, request)| request)
    }
}
