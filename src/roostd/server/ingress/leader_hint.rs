//! Names the leader in replies, so that clients can call it directly.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue};
use parking_lot::RwLock;
use roost_core::cluster::peers::LEADER_KEY;
use roost_core::cluster::replica::Replica;
use roost_raft::types::Leadership;

use super::dispatch::Side;

/// How long replies repeat an address without looking it up. A leader may move within its term.
const ADDRESS_KEPT: Duration = Duration::from_secs(1);

/// The leader's address for each listener.
#[derive(Default)]
pub(super) struct LeaderHint {
    known: RwLock<HashMap<Side, Known>>,
}

struct Known {
    leadership: Leadership,
    looked_up: Instant,
    address: HeaderValue,
}

impl LeaderHint {
    pub(super) fn write(&self, replica: &dyn Replica, side: Side, headers: &mut HeaderMap) {
        match self.address(replica, side) {
            Some(address) => headers.insert(LEADER_KEY, address),
            None => headers.remove(LEADER_KEY),
        };
    }

    fn address(&self, replica: &dyn Replica, side: Side) -> Option<HeaderValue> {
        let leadership = *replica.leadership().borrow();
        let id = leadership.leader?;
        if let Some(known) = self.known.read().get(&side)
            && known.leadership == leadership
            && known.looked_up.elapsed() < ADDRESS_KEPT
        {
            return Some(known.address.clone());
        }
        let member = replica.members().into_iter().find(|member| member.id == id)?;
        let address = match side {
            Side::Client => member.client,
            Side::Internal => member.internal,
        };
        let address = HeaderValue::try_from(address).ok()?;
        self.known.write().insert(side, Known { leadership, looked_up: Instant::now(), address: address.clone() });
        Some(address)
    }
}
