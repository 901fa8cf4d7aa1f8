//! Enforces the rate limits that the coordinator sends to a proxy. As in Milvus, a rate of 0 denies all requests, and a
//! request of any size is admitted as long as none of its token buckets is negative.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{ErrorCode, Status};
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::milvus::QuotaState;
use roost_state_machine::pb::proxy::{Limiter, LimiterNode};
use tokio::time::Instant;

use super::collection::Collection;

/// The rate type, and the database, collection and partition ids that lead to the limiter.
type LimiterKey = (RateType, Vec<i64>);

/// The limiter tree and its token buckets.
#[derive(Default)]
pub struct RateLimiter {
    tree: Mutex<LimiterNode>,
    /// The token balance of each limiter in use, and when it was last updated.
    tokens: Mutex<BTreeMap<LimiterKey, (f64, Instant)>>,
}

impl RateLimiter {
    pub fn set(&self, tree: LimiterNode) {
        *self.tree.lock() = tree;
    }

    /// Charges `amount` bytes, vectors or calls, or rejects the request. Partition 0 means no single partition.
    pub fn admit(&self, kind: RateType, collection: &Collection, partition: i64, amount: usize) -> Result<(), Status> {
        let tree = self.tree.lock();
        let mut tokens = self.tokens.lock();
        let ids = [collection.database_id, collection.id, partition];
        let now = Instant::now();
        let mut updates = Vec::new();
        let mut node = Some(&*tree);
        for depth in 0..=ids.len() {
            let Some(current) = node else { break };
            node = ids.get(depth).and_then(|id| current.children.get(id));
            let Some(limiter) = &current.limiter else { continue };
            let Some(rate) = limiter.rates.iter().find(|rate| rate.rt() == kind).map(|rate| rate.r) else { continue };
            if rate == 0.0 {
                return Err(Rejection::Denied { reason: deny_reason(limiter, kind) }.to_status());
            }
            let key = (kind, ids.iter().copied().take(depth).collect());
            let balance = tokens.get(&key).map_or(rate, |(old, at)| rate.min(old + rate * (now - *at).as_secs_f64()));
            if balance < 0.0 {
                return Err(Rejection::RateExceeded { rate: rate.to_string() }.to_status());
            }
            updates.push((key, (balance - amount as f64, now)));
        }
        tokens.extend(updates);
        Ok(())
    }
}

/// Returns Milvus' message for a request that the limiter denies.
fn deny_reason(limiter: &Limiter, kind: RateType) -> String {
    let is_read = matches!(kind, RateType::DqlSearch | RateType::DqlQuery);
    let state = if is_read { QuotaState::DenyToRead } else { QuotaState::DenyToWrite };
    let Some(index) = limiter.states().position(|other| other == state) else {
        return format!("rate type: {}", kind.as_str_name());
    };
    let base = match limiter.codes().nth(index) {
        Some(ErrorCode::ForceDeny) => "access has been disabled by the administrator",
        Some(ErrorCode::MemoryQuotaExhausted) => "memory quota exceeded, please allocate more resources",
        Some(ErrorCode::DiskQuotaExhausted) => "disk quota exceeded, please allocate more resources",
        Some(ErrorCode::TimeTickLongDelay) => "time tick long delay",
        _ => "quota exceeded",
    };
    match limiter.reasons.get(index).filter(|reason| !reason.is_empty()) {
        Some(reason) => format!("{base}: {reason}"),
        None => base.to_owned(),
    }
}
