//! Records the first append of each broadcast part (the message for one vchannel) to a WAL. Checks that broadcasts
//! which lock the same resource, at least one of them exclusively, arrive in the order of their ids.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;
use roost_state_machine::pb::sim::BroadcastPart;
use roost_state_machine::state::streaming::broadcast::message::is_control_channel;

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
    /// The highest id of an evicted part. A part up to it may be a repetition.
    evicted_up_to: u64,
    /// By vchannel and resource: the highest id so far of any broadcast, and of those with an exclusive lock.
    latest: BTreeMap<(String, i32, String), (u64, u64)>,
}

/// The vchannels that each broadcast has yet to reach.
#[derive(Debug, Default)]
pub struct UnfinishedBroadcasts(BTreeMap<u64, Vec<String>>);

impl UnfinishedBroadcasts {
    pub fn ids(&self) -> Vec<u64> {
        self.0.keys().copied().collect()
    }

    fn record(&mut self, part: &BroadcastPart, may_be_repeated: bool) {
        let new = || (!may_be_repeated).then(|| part.vchannels.clone());
        let mut missing = self.0.remove(&part.broadcast_id).or_else(new).unwrap_or_default();
        missing.retain(|vchannel| *vchannel != part.vchannel);
        if !missing.is_empty() {
            self.0.insert(part.broadcast_id, missing);
        }
    }
}

impl BroadcastHistory {
    /// Records an appended message if it is part of a broadcast. Returns a violation if it is out of order.
    pub fn record(
        &mut self,
        pchannel: &str,
        record: &WalRecord,
        unfinished: &Mutex<UnfinishedBroadcasts>,
    ) -> Option<String> {
        let properties = &record.message.properties;
        let header = message::broadcast(properties)?;
        let vchannel = message::vchannel(properties).unwrap_or(pchannel).to_owned();
        if !self.seen.insert((header.broadcast_id, vchannel.clone())) {
            self.duplicates += 1;
            return None;
        }
        let part = BroadcastPart {
            broadcast_id: header.broadcast_id,
            vchannel,
            vchannels: header.vchannels,
            keys: header.resource_keys,
            offset: record.offset,
        };
        let may_be_repeated = part.broadcast_id <= self.evicted_up_to;
        unfinished.lock().record(&part, may_be_repeated);
        let violation = self.check_order(&part).filter(|_| !may_be_repeated);
        self.parts.push_back(part);
        if self.parts.len() > BROADCASTS_MAX
            && let Some(oldest) = self.parts.pop_front()
        {
            self.evicted_up_to = self.evicted_up_to.max(oldest.broadcast_id);
            self.seen.remove(&(oldest.broadcast_id, oldest.vchannel));
        }
        violation
    }

    fn check_order(&mut self, part: &BroadcastPart) -> Option<String> {
        let BroadcastPart { broadcast_id: id, vchannel, .. } = part;
        // Nodes ignore this copy. An export adds it to a pending broadcast, so it may follow later notices.
        if is_control_channel(vchannel) && part.vchannels.len() > 1 {
            return None;
        }
        let mut violation = None;
        for key in &part.keys {
            let (any, exclusive) = self.latest.entry((vchannel.clone(), key.domain, key.key.clone())).or_default();
            let before = if key.shared { *exclusive } else { *any };
            if before > *id {
                violation = Some(format!("{vchannel}: broadcast {id} comes after {before}, and both need {}", key.key));
            }
            *any = (*id).max(*any);
            if !key.shared {
                *exclusive = (*id).max(*exclusive);
            }
        }
        violation
    }

    /// A restored coordinator finishes the broadcasts of its backup, which may be older than those in the WAL.
    pub fn forget_order(&mut self) {
        self.latest.clear();
    }

    /// Returns the parts of the broadcasts with higher ids, in WAL order.
    pub fn after(&self, broadcast_id: u64) -> Vec<BroadcastPart> {
        self.parts.iter().filter(|part| part.broadcast_id > broadcast_id).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::messages::ResourceKey;

    use super::*;

    fn part(broadcast_id: u64, vchannel: &str, shared: bool) -> BroadcastPart {
        let keys = vec![ResourceKey { domain: 2, key: "c".into(), shared }];
        let vchannels = vec!["a".into(), "b".into()];
        BroadcastPart { broadcast_id, vchannel: vchannel.into(), vchannels, keys, offset: 0 }
    }

    #[test]
    fn only_broadcasts_that_share_a_resource_may_overtake() {
        for (first, second) in [(true, true), (true, false), (false, true), (false, false)] {
            let mut history = BroadcastHistory::default();
            assert_eq!(history.check_order(&part(2, "a", first)), None);
            assert_eq!(history.check_order(&part(1, "a", second)).is_none(), first && second);
        }
    }

    #[test]
    fn a_broadcast_is_unfinished_until_all_its_vchannels_have_it() {
        let mut unfinished = UnfinishedBroadcasts::default();
        unfinished.record(&part(1, "a", false), false);
        assert_eq!(unfinished.ids(), [1]);
        unfinished.record(&part(1, "b", false), false);
        unfinished.record(&part(1, "a", false), true);
        assert!(unfinished.ids().is_empty());
    }
}
