//! A number of calls: their outcomes, and a histogram of their times. Tallies add up, across threads, steps and nodes.

use std::sync::Arc;

use roost_core::pb::calls as pb;

use super::outcome::{Outcome, Verdict};

/// A bucket is the exponent and the first two bits of a time's milliseconds as an `f32`. So each power of two has four,
/// and none straddles a bound of Milvus' histograms.
const DROPPED_BITS: u32 = 21;
/// The buckets reach from 16 microseconds to four minutes. Times outside count in the first and the last.
const FIRST_BITS: u32 = (1.0_f32 / 64.0).to_bits() >> DROPPED_BITS;
const BUCKETS: usize = 96;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Tally {
    /// In the order of [`Outcome`].
    pub outcomes: [u64; 5],
    pub sum_us: u64,
    /// Only the buckets from the first used one to the last, because a method's times lie close together.
    first_bucket: usize,
    buckets: Vec<u64>,
    last_error: Option<(u64, Arc<str>)>,
}

impl Tally {
    /// `took_us` is `None` for a call that waits on purpose.
    pub fn count(&mut self, verdict: &Verdict, took_us: Option<u32>) {
        self.outcomes[verdict.outcome as usize] += 1;
        if verdict.outcome != Outcome::Ok {
            self.last_error = Some((super::now_ms(), verdict.reason.as_str().into()));
        }
        if let Some(us) = took_us {
            self.sum_us += u64::from(us);
            self.add_buckets(bucket_of(us), &[1]);
        }
    }

    pub fn add(&mut self, other: &Tally) {
        for (own, more) in self.outcomes.iter_mut().zip(other.outcomes) {
            *own = own.saturating_add(more);
        }
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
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
        for (own, more) in self.buckets[from..].iter_mut().zip(counts) {
            *own = own.saturating_add(*more);
        }
    }

    pub fn calls(&self) -> u64 {
        self.outcomes.iter().copied().fold(0, u64::saturating_add)
    }

    /// Returns each bucket's bounds in milliseconds, and its count.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, f64, u64)> {
        let bound_ms = |bucket: usize| f64::from(f32::from_bits((FIRST_BITS + bucket as u32) << DROPPED_BITS));
        (self.first_bucket..).zip(&self.buckets).map(move |(at, count)| (bound_ms(at), bound_ms(at + 1), *count))
    }

    /// Returns the time within which this part of the calls ended. Its error is less than the width of a bucket.
    fn quantile_ms(&self, part: f64) -> Option<f64> {
        let mut rank = part * self.buckets.iter().map(|count| *count as f64).sum::<f64>();
        for (from_ms, to_ms, count) in self.buckets().filter(|(.., count)| *count > 0) {
            if rank <= count as f64 {
                let ms = from_ms + (to_ms - from_ms) * rank / count as f64;
                return Some((ms * 1e3).round() / 1e3);
            }
            rank -= count as f64;
        }
        None
    }

    /// Returns the form for other members.
    pub fn to_wire(&self) -> pb::Tally {
        let [ok, refused, denied, retry, error] = self.outcomes;
        let last_error = self.last_error.as_ref().map(|(at_ms, text)| (*at_ms, text.to_string()));
        let (last_error_ms, last_error) = last_error.unwrap_or_default();
        let (first_bucket, buckets) = (self.first_bucket as u32, self.buckets.clone());
        let unset = pb::Tally::default();
        pb::Tally { ok, refused, denied, retry, error, last_error, last_error_ms, first_bucket, buckets, ..unset }
    }

    /// Returns the form for operators.
    pub fn to_report(&self) -> pb::Tally {
        let (p50_ms, p99_ms) = (self.quantile_ms(0.5), self.quantile_ms(0.99));
        pb::Tally { p50_ms, p99_ms, first_bucket: 0, buckets: Vec::new(), ..self.to_wire() }
    }
}

impl From<pb::Tally> for Tally {
    fn from(mut wire: pb::Tally) -> Self {
        let first_bucket = (wire.first_bucket as usize).min(BUCKETS);
        wire.buckets.truncate(BUCKETS - first_bucket);
        Tally {
            outcomes: [wire.ok, wire.refused, wire.denied, wire.retry, wire.error],
            sum_us: 0,
            first_bucket,
            buckets: wire.buckets,
            last_error: (wire.last_error_ms > 0).then(|| (wire.last_error_ms, wire.last_error.into())),
        }
    }
}

fn bucket_of(us: u32) -> usize {
    let bits = (us as f32 / 1e3).to_bits() >> DROPPED_BITS;
    (bits.saturating_sub(FIRST_BITS) as usize).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn of(times_us: &[u32]) -> Tally {
        let mut tally = Tally::default();
        times_us.iter().for_each(|us| tally.count(&Verdict::OK, Some(*us)));
        tally
    }

    #[test]
    fn a_call_that_waits_has_no_time_and_the_newest_error_stays() {
        let mut tally = Tally::default();
        tally.count(&Verdict::unanswered(true), None);
        tally.add(&Tally::from(pb::Tally {
            error: 1,
            last_error: "old".into(),
            last_error_ms: 1,
            ..Default::default()
        }));
        let report = tally.to_report();
        assert_eq!((report.refused, report.error, report.p50_ms), (1, 1, None));
        assert_eq!(report.last_error, Verdict::unanswered(true).reason);
    }

    proptest! {
        #[test]
        fn a_quantile_is_within_a_bucket_of_the_true_one(powers in vec(4.0..27.0f64, 1..200), part in 0.01..0.999) {
            let mut times_us: Vec<u32> = powers.iter().map(|power| power.exp2() as u32).collect();
            let estimate_us = of(&times_us).quantile_ms(part).unwrap() * 1e3;
            times_us.sort_unstable();
            let true_us = f64::from(times_us[(part * times_us.len() as f64).ceil() as usize - 1]);
            prop_assert!((estimate_us - true_us).abs() <= true_us / 4.0 + 1.0, "{estimate_us} for {true_us}");
        }

        #[test]
        fn tallies_add_up_across_the_wire(own in vec(0..900_000u32, 0..9), other in vec(any::<u32>(), 0..9)) {
            let mut sum = of(&own);
            sum.add(&of(&other).to_wire().into());
            prop_assert_eq!(sum.to_wire(), of(&[own, other].concat()).to_wire());
        }

        #[test]
        fn any_tally_of_a_member_is_bounded(first_bucket: u32, buckets in vec(any::<u64>(), 0..200), ok: u64) {
            let mut sum = of(&[0, u32::MAX]);
            sum.add(&pb::Tally { first_bucket: first_bucket % 200, buckets, ok, ..Default::default() }.into());
            prop_assert!(sum.buckets.len() == BUCKETS && sum.calls() >= ok && sum.to_report().p50_ms.is_some());
        }
    }
}
