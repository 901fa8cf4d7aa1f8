//! Records the first append of each broadcast part (the message for one vchannel) to a WAL, so that checkers can verify
//! that all parts arrived, and in which order.

use std::collections::{BTreeSet, VecDeque};

use roost_state_machine::pb::sim::BroadcastPart;

use super::message;
use super::wal::WalRecord;

/// The maximum number of broadcast parts recorded per WAL.
const BROADCASTS_MAX: usize = 4096;

/// The broadcast parts in one WAL. The oldest are evicted.
#[derive(Debug, Default)]
pub struct BroadcastHistory {
    parts: VecDeque<BroadcastPart>,
    /// The broadcast id and vchannel of each entry in `parts`.
    seen: BTreeSet<(u64, String)>,
    /// The number of times that a recorded part was appended again.
    pub duplicates: u64,
}

impl BroadcastHistory {
    /// Records an appended message if it is part of a broadcast.
    pub fn record(&mut self, pchannel: &str, record: &WalRecord) {
        let properties = &record.message.properties;
        let Some(header) = message::broadcast(properties) else { return };
        let vchannel = message::vchannel(properties).unwrap_or(pchannel).to_owned();
        if !self.seen.insert((header.broadcast_id, vchannel.clone())) {
            self.duplicates += 1;
            return;
        }
        self.parts.push_back(BroadcastPart {
            broadcast_id: header.broadcast_id,
            vchannel,
            vchannels: header.vchannels,
            keys: header.resource_keys,
            offset: record.offset,
        });
        if self.parts.len() > BROADCASTS_MAX
            && let Some(oldest) = self.parts.pop_front()
        {
            self.seen.remove(&(oldest.broadcast_id, oldest.vchannel));
        }
    }

    /// Returns the parts of the broadcasts with higher ids, in WAL order.
    pub fn after(&self, broadcast_id: u64) -> Vec<BroadcastPart> {
        self.parts.iter().filter(|part| part.broadcast_id > broadcast_id).cloned().collect()
    }
}
