//! Reports the progress of a long step on stderr.

use std::time::{Duration, Instant};

use crate::output::note;

const PERIOD: Duration = Duration::from_secs(2);

pub struct Meter {
    /// Such as "keys read".
    what: &'static str,
    count: u64,
    reported: Instant,
}

impl Meter {
    pub fn new(what: &'static str) -> Self {
        Meter { what, count: 0, reported: Instant::now() }
    }

    pub fn add(&mut self, count: usize) {
        self.count += count as u64;
        if self.reported.elapsed() >= PERIOD {
            self.reported = Instant::now();
            note(&format!("{} {}", self.count, self.what));
        }
    }
}
