//! Example and property tests of the token buckets.

use proptest::prelude::*;
use roost_state_machine::pb::internal::RateType;

use crate::quota::RateScope;
use crate::quota::bucket::{BucketKey, TokenBuckets, TokenRequest};

fn request(kind: RateType, level: RateScope, id: i64, per_second: f64) -> TokenRequest {
    TokenRequest { key: BucketKey { kind, level, id }, per_second }
}

#[test]
fn rejected_calls_take_no_tokens() {
    let mut buckets = TokenBuckets::default();
    let cluster = request(RateType::DdlIndex, RateScope::Cluster, 0, 10.0);
    let database = request(RateType::DdlIndex, RateScope::Database, 7, 1.0);
    assert_eq!(buckets.try_acquire(&[cluster, database], 0), Ok(()));
    for _ in 0..100 {
        assert_eq!(buckets.try_acquire(&[cluster, database], 0), Err(database));
    }
    // Nine of the cluster's ten tokens are left.
    assert_eq!((0..20).filter(|_| buckets.try_acquire(&[cluster], 0).is_ok()).count(), 9);
    assert_eq!(buckets.try_acquire(&[cluster, database], 99), Err(cluster));
    assert_eq!(buckets.try_acquire(&[cluster, database], 1000), Ok(()));
}

#[test]
fn rates_below_one_per_second_admit_single_calls() {
    let mut buckets = TokenBuckets::default();
    let flush = [request(RateType::DdlFlush, RateScope::Collection, 5, 0.1)];
    assert_eq!(buckets.try_acquire(&flush, 500), Ok(()));
    assert_eq!(buckets.try_acquire(&flush, 9_000), Err(flush[0]));
    assert_eq!(buckets.try_acquire(&flush, 10_500), Ok(()));
    assert_eq!(buckets.try_acquire(&flush, 10_501), Err(flush[0]));
}

#[test]
fn buckets_are_bounded_and_full_ones_are_removed() {
    let most = roost_state_machine::limits::QUOTA_BUCKETS_MAX;
    let mut buckets = TokenBuckets::default();
    for id in 0..most as i64 + 500 {
        assert_eq!(buckets.try_acquire(&[request(RateType::DdlFlush, RateScope::Collection, id, 1.0)], 0), Ok(()));
    }
    assert_eq!(buckets.len(), most);
    assert_eq!(buckets.try_acquire(&[request(RateType::DdlFlush, RateScope::Collection, -1, 1.0)], 1000), Ok(()));
    assert_eq!(buckets.len(), 1);
}

proptest! {
    /// In any period a bucket gives at most its initial content and its rate. A caller that waits long enough is
    /// admitted.
    #[test]
    fn the_rate_is_never_exceeded(
        calls in proptest::collection::vec((0..2000u64, 0..3i64), 1..200),
        cluster in 0.1..20.0f64,
        database in 0.1..20.0f64,
    ) {
        let mut buckets = TokenBuckets::default();
        let mut now = 0;
        let mut admitted = Vec::new();
        for (pause, id) in calls {
            now += pause;
            let requests = [
                request(RateType::DdlCollection, RateScope::Cluster, 0, cluster),
                request(RateType::DdlCollection, RateScope::Database, id, database),
            ];
            if buckets.try_acquire(&requests, now).is_ok() {
                admitted.push((now, id));
            }
        }
        prop_assert!(!admitted.is_empty());
        let most = |rate: f64, passed_ms: u64| rate.max(1.0) + rate * passed_ms as f64 / 1000.0 + 0.001 * 200.0;
        for (first, (from, _)) in admitted.iter().enumerate() {
            for (last, (until, _)) in admitted.iter().enumerate().skip(first) {
                let within = &admitted[first..=last];
                prop_assert!(within.len() as f64 <= most(cluster, until - from) + 1.0);
                for id in 0..3 {
                    let of = within.iter().filter(|(_, of)| *of == id).count();
                    prop_assert!(of as f64 <= most(database, until - from) + 1.0);
                }
            }
        }
        let patient = [request(RateType::DdlCollection, RateScope::Cluster, 0, cluster)];
        prop_assert_eq!(buckets.try_acquire(&patient, now + 10_000), Ok(()));
    }
}

#[test]
fn a_large_call_passes_and_the_next_waits_for_its_debt() {
    let mut buckets = TokenBuckets::default();
    let search = request(RateType::DqlSearch, RateScope::Database, 1, 10.0);
    assert!(buckets.try_acquire_many(search, 50, 0).is_ok());
    assert!(buckets.try_acquire_many(search, 1, 4000).is_err());
    assert!(buckets.try_acquire_many(search, 1, 4100).is_ok());
}
