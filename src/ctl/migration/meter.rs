//! Reports the progress of a long step on stderr.

use std::time::{Duration, Instant};

use crate::output::note;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

pub struct ProgressMeter {
    /// The text after the count, such as "keys read".
    label: &'static str,
    count: u64,
    reported_at: Instant,
}

impl ProgressMeter {
    pub fn new(label: &'static str) -> Self {
        ProgressMeter { label, count: 0, reported_at: Instant::now() }
    }

    pub fn add(&mut self, count: usize) {
        self.count += count as u64;
        if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            note(&format!("{} {}", self.count, self.label));
        }
    }
}
