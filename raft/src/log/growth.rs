//! Tracks how many log bytes follow each index, so that purges and snapshots can be triggered by size.

use std::collections::VecDeque;

/// A sample is taken each time this many bytes were appended.
const SAMPLE_BYTES: u64 = 1 << 20;

/// Cumulative log size at sampled indexes.
#[derive(Debug, Default)]
pub struct LogGrowth {
    samples: VecDeque<(u64, u64)>,
    total: u64,
}

impl LogGrowth {
    /// Starts tracking a log that already holds `bytes` up to `last_index`.
    pub fn new(last_index: u64, bytes: u64) -> Self {
        LogGrowth { samples: VecDeque::from([(last_index, bytes)]), total: bytes }
    }

    pub fn record_append(&mut self, index: u64, bytes: u64) {
        self.total += bytes;
        if self.samples.back().is_none_or(|(_, at)| self.total - at >= SAMPLE_BYTES) {
            self.samples.push_back((index, self.total));
        }
    }

    /// Returns the bytes appended after `index`, with the precision of one sample.
    pub fn bytes_after(&self, index: u64) -> u64 {
        let before = self.samples.iter().rev().find(|(at, _)| *at <= index).map_or(0, |(_, bytes)| *bytes);
        self.total - before
    }

    /// Returns the highest index up to which the log may be purged while at least `keep_bytes` stay.
    pub fn purge_point(&self, keep_bytes: u64) -> Option<u64> {
        self.samples.iter().rev().find(|(_, bytes)| self.total - bytes >= keep_bytes).map(|(index, _)| *index)
    }

    pub fn record_purge(&mut self, index: u64) {
        // Keep the last sample at or below the purge point: the differences are calculated from it.
        while self.samples.get(1).is_some_and(|(at, _)| *at <= index) {
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_purge_point_leaves_the_requested_bytes() {
        let mut growth = LogGrowth::new(0, 0);
        for index in 1..=10 {
            growth.record_append(index, SAMPLE_BYTES);
        }
        assert_eq!(growth.purge_point(3 * SAMPLE_BYTES), Some(7));
        assert_eq!(growth.bytes_after(7), 3 * SAMPLE_BYTES);
        assert_eq!(growth.purge_point(11 * SAMPLE_BYTES), None);
        growth.record_purge(7);
        assert_eq!(growth.bytes_after(7), 3 * SAMPLE_BYTES);
    }
}
