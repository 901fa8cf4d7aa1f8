//! Simulates the append latency of a slow WAL. A Milvus node runs the appends of a stream concurrently, so they share
//! one WAL sync. Only a message that changes a shard locks its vchannel until the message is written.

use std::collections::BTreeMap;
use std::time::Duration;

use roost_state_machine::pb::messages::MessageType;
use roost_state_machine::pb::streaming::ProduceMessageRequest;
use tokio::time::Instant;

use super::message;

/// The unfinished appends of one stream.
#[derive(Default)]
pub struct PendingAppends {
    /// Ordered by completion time, then by arrival.
    queue: BTreeMap<(Instant, u64), ProduceMessageRequest>,
    sequence: u64,
    /// The completion time of the last append to each vchannel.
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
    pub fn push(&mut self, request: ProduceMessageRequest, latency: Duration) {
        let now = Instant::now();
        let properties = request.message.as_ref().map(|message| &message.properties);
        let vchannel = properties.and_then(message::vchannel).unwrap_or_default();
        let busy_until = self.busy_until.entry(vchannel.to_owned()).or_insert(now);
        *busy_until = if properties.and_then(message::kind).is_some_and(locks_vchannel) {
            now.max(*busy_until) + latency
        } else {
            (now + latency).max(*busy_until)
        };
        self.sequence += 1;
        self.queue.insert((*busy_until, self.sequence), request);
    }

    /// Waits for the next append to complete. Returns `None` if no append is pending.
    pub async fn next(&mut self) -> Option<ProduceMessageRequest> {
        let Some(((end, _), _)) = self.queue.first_key_value() else {
            self.busy_until.clear();
            return None;
        };
        // Skip the timer if there is no latency to simulate, because it would add a millisecond.
        if *end > Instant::now() {
            tokio::time::sleep_until(*end).await;
        }
        self.queue.pop_first().map(|(_, request)| request)
    }
}
