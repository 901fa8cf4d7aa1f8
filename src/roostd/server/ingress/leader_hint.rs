//! Adds the leader's address to reply headers, so that clients can call it directly.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue};
use parking_lot::RwLock;
use roost_cluster::peers::LEADER_KEY;
use roost_cluster::raft_node::RaftNode;
use roost_raft::types::Leadership;

use super::active_call::ListenerKind;

/// Cached addresses expire, because a leader's address may change within its term.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// The leader's address for each listener.
#[derive(Default)]
pub(super) struct LeaderHint {
    cache: RwLock<HashMap<ListenerKind, CachedAddress>>,
}

struct CachedAddress {
    leadership: Leadership,
    cached_at: Instant,
    address: HeaderValue,
}

impl LeaderHint {
    pub(super) fn write(&self, raft: &dyn RaftNode, side: ListenerKind, headers: &mut HeaderMap) {
        match self.address(raft, side) {
            Some(address) => headers.insert(LEADER_KEY, address),
            None => headers.remove(LEADER_KEY),
        };
    }

    fn address(&self, raft: &dyn RaftNode, side: ListenerKind) -> Option<HeaderValue> {
        let leadership = *raft.leadership().borrow();
        let id = leadership.leader?;
        if let Some(cached) = self.cache.read().get(&side)
            && cached.leadership == leadership
            && cached.cached_at.elapsed() < CACHE_TTL
        {
            return Some(cached.address.clone());
        }
        let member = raft.members().into_iter().find(|member| member.id == id)?;
        let address = match side {
            ListenerKind::Client => member.client,
            ListenerKind::Internal => member.internal,
        };
        let address = HeaderValue::try_from(address).ok()?;
        self.cache
            .write()
            .insert(side, CachedAddress { leadership, cached_at: Instant::now(), address: address.clone() });
        Some(address)
    }
}
