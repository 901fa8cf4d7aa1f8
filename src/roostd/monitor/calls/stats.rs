//! Outcome counts and a latency histogram for a set of calls, mergeable across threads, time steps and nodes.

use std::sync::Arc;

use roost_state_machine::pb::calls as pb;

use super::outcome::{CallOutcome, RecordedResult};

/// The bucket index is the exponent and top two mantissa bits of the latency in milliseconds as an `f32`. Each power of
/// two thus has four buckets, and no bucket straddles a boundary of Milvus' histograms.
const DROPPED_BITS: u32 = 21;
/// The buckets span 16 microseconds to four minutes. Latencies outside that range go to the first or last bucket.
const FIRST_BITS: u32 = (1.0_f32 / 64.0).to_bits() >> DROPPED_BITS;
const BUCKETS: usize = 96;

/// The rows and bytes of calls about a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub written_rows: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Traffic {
    pub(super) fn add(&mut self, other: Traffic) {
        self.written_rows = self.written_rows.saturating_add(other.written_rows);
        self.received_bytes = self.received_bytes.saturating_add(other.received_bytes);
        self.sent_bytes = self.sent_bytes.saturating_add(other.sent_bytes);
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct CallStats {
    /// In the order of [`CallOutcome`].
    pub outcomes: [u64; 5],
    pub sum_us: u64,
    pub traffic: Traffic,
    /// Only the range of used buckets is stored, because a method's latencies are usually close together.
    first_bucket: usize,
    buckets: Vec<u64>,
    last_error: Option<(u64, Arc<str>)>,
}

impl CallStats {
    /// `took_us` is `None` for a long poll, whose latency is meaningless.
    pub fn record(&mut self, result: &RecordedResult, took_us: Option<u32>) {
        self.outcomes[result.outcome as usize] += 1;
        if result.outcome != CallOutcome::Ok {
            self.last_error = Some((super::now_ms(), result.reason.as_str().into()));
        }
        if let Some(us) = took_us {
            self.sum_us += u64::from(us);
            self.add_buckets(bucket_index(us), &[1]);
        }
    }

    pub fn add(&mut self, other: &CallStats) {
        for (total, count) in self.outcomes.iter_mut().zip(other.outcomes) {
            *total = total.saturating_add(count);
        }
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
        self.traffic.add(other.traffic);
        self.add_buckets(other.first_bucket, &other.buckets);
        if other.last_error > self.last_error {
            self.last_error.clone_from(&other.last_error);
        }
    }

    fn add_buckets(&mut self, first: usize, counts: &[u64]) {
        if counts.is_empty() {
            return;
        }
        if self.buckets.is_empty() {
            self.first_bucket = first;
        } else if first < self.first_bucket {
            self.buckets.splice(0..0, std::iter::repeat_n(0, self.first_bucket - first));
            self.first_bucket = first;
        }
        let from = first - self.first_bucket;
        if self.buckets.len() < from + counts.len() {
            self.buckets.resize(from + counts.len(), 0);
        }
        for (total, count) in self.buckets[from..].iter_mut().zip(counts) {
            *total = total.saturating_add(*count);
        }
    }

    pub fn calls(&self) -> u64 {
        self.outcomes.iter().copied().fold(0, u64::saturating_add)
    }

    /// Returns each bucket's bounds in milliseconds, and its count.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, f64, u64)> {
        let bound_ms = |bucket: usize| f64::from(f32::from_bits((FIRST_BITS + bucket as u32) << DROPPED_BITS));
        (self.first_bucket..).zip(&self.buckets).map(move |(i, count)| (bound_ms(i), bound_ms(i + 1), *count))
    }

    /// Returns each of these ascending upper bounds with its non-cumulative count.
    pub fn histogram(&self, bounds_ms: impl IntoIterator<Item = f64>) -> Vec<(f64, u64)> {
        let mut buckets: Vec<(f64, u64)> = bounds_ms.into_iter().map(|bound| (bound, 0)).collect();
        for (_, to_ms, count) in self.buckets() {
            if let Some((_, sum)) = buckets.iter_mut().find(|(bound, _)| to_ms <= *bound) {
                *sum += count;
            }
        }
        buckets
    }

    /// Estimates a latency quantile. The error is less than the width of a bucket.
    fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let mut rank = quantile * self.buckets.iter().map(|count| *count as f64).sum::<f64>();
        for (from_ms, to_ms, count) in self.buckets().filter(|(.., count)| *count > 0) {
            if rank <= count as f64 {
                let ms = from_ms + (to_ms - from_ms) * rank / count as f64;
                return Some((ms * 1e3).round() / 1e3);
            }
            rank -= count as f64;
        }
        None
    }

    /// Includes the raw buckets, so that another member can merge them.
    pub fn to_proto(&self) -> pb::Tally {
        let [ok, refused, denied, retry, error] = self.outcomes;
        let last_error = self.last_error.as_ref().map(|(at_ms, text)| (*at_ms, text.to_string()));
        let (last_error_ms, last_error) = last_error.unwrap_or_default();
        let first_bucket = self.first_bucket as u32;
        let buckets = self.buckets.clone();
        let Traffic { written_rows, received_bytes, sent_bytes } = self.traffic;
        let traffic = pb::Tally { written_rows, received_bytes, sent_bytes, ..pb::Tally::default() };
        pb::Tally { ok, refused, denied, retry, error, last_error, last_error_ms, first_bucket, buckets, ..traffic }
    }

    /// Replaces the buckets with percentiles, for display to operators.
    pub fn to_report(&self) -> pb::Tally {
        let p50_ms = self.quantile_ms(0.5);
        let p99_ms = self.quantile_ms(0.99);
        pb::Tally { p50_ms, p99_ms, first_bucket: 0, buckets: Vec::new(), ..self.to_proto() }
    }
}

impl From<pb::Tally> for CallStats {
    fn from(mut proto: pb::Tally) -> Self {
        let first_bucket = (proto.first_bucket as usize).min(BUCKETS);
        proto.buckets.truncate(BUCKETS - first_bucket);
        let pb::Tally { written_rows, received_bytes, sent_bytes, .. } = proto;
        CallStats {
            traffic: Traffic { written_rows, received_bytes, sent_bytes },
            outcomes: [proto.ok, proto.refused, proto.denied, proto.retry, proto.error],
            sum_us: 0,
            first_bucket,
            buckets: proto.buckets,
            last_error: (proto.last_error_ms > 0).then(|| (proto.last_error_ms, proto.last_error.into())),
        }
    }
}

fn bucket_index(us: u32) -> usize {
    let bits = (us as f32 / 1e3).to_bits() >> DROPPED_BITS;
    (bits.saturating_sub(FIRST_BITS) as usize).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn stats_of(times_us: &[u32]) -> CallStats {
        let mut stats = CallStats::default();
        for us in times_us {
            stats.record(&RecordedResult::OK, Some(*us));
        }
        stats
    }

    #[test]
    fn a_call_that_waits_has_no_time_and_the_newest_error_stays() {
        let mut stats = CallStats::default();
        stats.record(&RecordedResult::cancelled(true), None);
        stats.add(&CallStats::from(pb::Tally {
            error: 1,
            last_error: "old".into(),
            last_error_ms: 1,
            ..Default::default()
        }));
        let report = stats.to_report();
        assert_eq!((report.refused, report.error, report.p50_ms), (1, 1, None));
        assert_eq!(report.last_error, RecordedResult::cancelled(true).reason);
    }

    proptest! {
        #[test]
        fn a_quantile_is_within_a_bucket_of_the_true_one(powers in vec(4.0..27.0f64, 1..200), quantile in 0.01..0.999) {
            let mut times_us: Vec<u32> = powers.iter().map(|power| power.exp2() as u32).collect();
            let estimate_us = stats_of(&times_us).quantile_ms(quantile).unwrap() * 1e3;
            times_us.sort_unstable();
            let true_us = f64::from(times_us[(quantile * times_us.len() as f64).ceil() as usize - 1]);
            prop_assert!((estimate_us - true_us).abs() <= true_us / 4.0 + 1.0, "{estimate_us} for {true_us}");
        }

        #[test]
        fn tallies_add_up_across_the_wire(total in vec(0..900_000u32, 0..9), other in vec(any::<u32>(), 0..9)) {
            let mut sum = stats_of(&total);
            sum.add(&stats_of(&other).to_proto().into());
            prop_assert_eq!(sum.to_proto(), stats_of(&[total, other].concat()).to_proto());
        }

        #[test]
        fn any_tally_of_a_member_is_bounded(first_bucket: u32, buckets in vec(any::<u64>(), 0..200), ok: u64) {
            let mut sum = stats_of(&[0, u32::MAX]);
            sum.add(&pb::Tally { first_bucket: first_bucket % 200, buckets, ok, ..Default::default() }.into());
            prop_assert!(sum.buckets.len() == BUCKETS && sum.calls() >= ok && sum.to_report().p50_ms.is_some());
        }
    }
}
