//! The limits that the coordinator has sent to a proxy. As in Milvus, a rate of 0 denies, and a request passes while
//! its limiters are not in debt, whatever its size.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::collection::Collection;
use roost_core::error::Rejection;
use roost_core::pb::common::{ErrorCode, Status};
use roost_core::pb::internal::RateType;
use roost_core::pb::milvus::QuotaState;
use roost_core::pb::proxy::{Limiter, LimiterNode};

/// Names a limiter by its kind and the ids of its path.
type LimiterKey = (RateType, Vec<i64>);

/// The tree of limits, and what was taken from them.
#[derive(Default)]
pub struct Rates {
    tree: Mutex<LimiterNode>,
    /// The tokens of each limiter that was used, and their time.
    tokens: Mutex<BTreeMap<LimiterKey, (f64, Instant)>>,
}

impl Rates {
    pub fn set(&self, tree: LimiterNode) {
        *self.tree.lock() = tree;
    }

    /// Counts `amount` bytes, vectors or calls, or refuses the request. Partition 0 means no single partition.
    pub fn admit(&self, kind: RateType, collection: &Collection, partition: i64, amount: usize) -> Result<(), Status> {
        let tree = self.tree.lock();
        let mut tokens = self.tokens.lock();
        let ids = [collection.database_id, collection.id, partition];
        let now = Instant::now();
        let mut taken = Vec::new();
        let mut node = Some(&*tree);
        for depth in 0..=ids.len() {
            let Some(here) = node else { break };
            node = ids.get(depth).and_then(|id| here.children.get(id));
            let Some(limiter) = &here.limiter else { continue };
            let Some(rate) = limiter.rates.iter().find(|rate| rate.rt() == kind).map(|rate| rate.r) else { continue };
            if rate == 0.0 {
                return Err(Rejection::Denied { reason: denial(limiter, kind) }.to_status());
            }
            let key = (kind, ids.iter().copied().take(depth).collect());
            let left = tokens.get(&key).map_or(rate, |(had, then)| rate.min(had + rate * (now - *then).as_secs_f64()));
            if left < 0.0 {
                return Err(Rejection::RateExceeded { rate: rate.to_string() }.to_status());
            }
            taken.push((key, (left - amount as f64, now)));
        }
        tokens.extend(taken);
        Ok(())
    }
}

/// Returns Milvus' words for the reason why the limiter denies this kind.
fn denial(limiter: &Limiter, kind: RateType) -> String {
    let is_read = matches!(kind, RateType::DqlSearch | RateType::DqlQuery);
    let state = if is_read { QuotaState::DenyToRead } else { QuotaState::DenyToWrite };
    let Some(at) = limiter.states().position(|one| one == state) else {
        return format!("rate type: {}", kind.as_str_name());
    };
    let base = match limiter.codes().nth(at) {
        Some(ErrorCode::ForceDeny) => "access has been disabled by the administrator",
        Some(ErrorCode::MemoryQuotaExhausted) => "memory quota exceeded, please allocate more resources",
        Some(ErrorCode::DiskQuotaExhausted) => "disk quota exceeded, please allocate more resources",
        Some(ErrorCode::TimeTickLongDelay) => "time tick long delay",
        _ => "quota exceeded",
    };
    match limiter.reasons.get(at).filter(|reason| !reason.is_empty()) {
        Some(reason) => format!("{base}: {reason}"),
        None => base.to_owned(),
    }
}
