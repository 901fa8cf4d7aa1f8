//! Token buckets on several levels. A call takes a token from each of its buckets or from none.
//!
//! A bucket holds one second's worth of tokens, but at least one, and starts full. If a call lacks a token on one
//! level, it takes none on the others, so rejected calls consume nothing. (Crates such as `governor` take from one
//! bucket at a time and cannot return tokens.)

use std::collections::HashMap;

use roost_state_machine::limits;
use roost_state_machine::pb::internal::RateType;

use super::limits::RateScope;

/// Identifies a bucket by rate type and scope: the cluster, or a database or collection id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BucketKey {
    pub kind: RateType,
    pub level: RateScope,
    pub id: i64,
}

/// A request for one token, with the rate at which its bucket fills.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TokenRequest {
    pub key: BucketKey,
    pub per_second: f64,
}

impl TokenRequest {
    fn capacity(&self) -> f64 {
        self.per_second.max(1.0)
    }
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    tokens: f64,
    updated_ms: u64,
    per_second: f64,
}

impl Bucket {
    fn tokens_at(&self, now_ms: u64, request: &TokenRequest) -> f64 {
        let elapsed_s = now_ms.saturating_sub(self.updated_ms) as f64 / 1000.0;
        (self.tokens + elapsed_s * request.per_second).min(request.capacity())
    }

    /// Whether the bucket is full. Full buckets need not be stored.
    fn is_full(&self, now_ms: u64) -> bool {
        let elapsed_s = now_ms.saturating_sub(self.updated_ms) as f64 / 1000.0;
        self.tokens + elapsed_s * self.per_second >= self.per_second.max(1.0)
    }
}

/// The buckets that are not full, at most [`limits::QUOTA_BUCKETS_MAX`].
#[derive(Debug, Default)]
pub struct TokenBuckets {
    active: HashMap<BucketKey, Bucket>,
}

impl TokenBuckets {
    /// Takes a token for every request. If any bucket is empty, takes nothing and returns that request.
    pub fn try_acquire(&mut self, requests: &[TokenRequest], now_ms: u64) -> Result<(), TokenRequest> {
        let available = |request: &TokenRequest| {
            self.active.get(&request.key).map_or(request.capacity(), |bucket| bucket.tokens_at(now_ms, request))
        };
        // Tolerate rounding: being a thousandth of a token short must not make a caller wait for the next clock tick.
        const MIN_TOKENS: f64 = 0.999;
        if let Some(exhausted) = requests.iter().find(|request| available(request) < MIN_TOKENS) {
            return Err(*exhausted);
        }
        let remaining: Vec<f64> = requests.iter().map(|request| (available(request) - 1.0).max(0.0)).collect();
        self.evict_if_needed(requests.len(), now_ms);
        for (request, tokens) in requests.iter().zip(remaining) {
            // When the map is full, further scopes are counted only on the levels above them.
            if self.active.len() < limits::QUOTA_BUCKETS_MAX || self.active.contains_key(&request.key) {
                self.active.insert(request.key, Bucket { tokens, updated_ms: now_ms, per_second: request.per_second });
            }
        }
        Ok(())
    }

    /// Like [`Self::try_acquire`], for a call that costs many tokens. As in a proxy, later calls wait for the debt.
    pub fn try_acquire_many(&mut self, request: TokenRequest, tokens: u64, now_ms: u64) -> Result<(), TokenRequest> {
        self.try_acquire(&[request], now_ms)?;
        if let Some(bucket) = self.active.get_mut(&request.key) {
            bucket.tokens -= tokens.saturating_sub(1) as f64;
        }
        Ok(())
    }

    fn evict_if_needed(&mut self, additional: usize, now_ms: u64) {
        if self.active.len().saturating_add(additional) > limits::QUOTA_BUCKETS_MAX {
            self.active.retain(|_, bucket| !bucket.is_full(now_ms));
        }
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.active.len()
    }
}
