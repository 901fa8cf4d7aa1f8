//! Detects system suspends and VM pauses. They stop CLOCK_MONOTONIC, so an expired leader lease would still look valid.
//! Some hypervisors stop all clocks, and no guest can tell, so a lease counts only if the operator trusts the clocks.

use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// The largest difference between the progress of two clocks that counts as scheduling noise.
const TOLERANCE_MAX: Duration = Duration::from_millis(50);

/// How far CLOCK_BOOTTIME and CLOCK_REALTIME are ahead of the monotonic clock, in nanoseconds. The first reveals a
/// system suspend, the second a paused VM. A wall-clock step also counts as a jump, which costs one quorum round.
pub type ClockOffsets = [i128; 2];

#[cfg(target_os = "linux")]
const BOOT_CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

fn now_ns(clock: ClockId) -> i128 {
    let time = clock_gettime(clock);
    i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
}

pub fn offsets() -> ClockOffsets {
    let monotonic = now_ns(ClockId::Monotonic);
    [now_ns(BOOT_CLOCK) - monotonic, now_ns(ClockId::Realtime) - monotonic]
}

struct State {
    /// The offsets at the last jump rather than at the last check, so that many small jumps add up.
    offsets: ClockOffsets,
    distrust_until: Option<Instant>,
}

/// Detects suspensions: compares the monotonic clock with those that continue during a suspension.
pub struct SuspendDetector {
    lease: Duration,
    tolerance_ns: u128,
    read_offsets: Option<fn() -> ClockOffsets>,
    state: Mutex<State>,
}

impl SuspendDetector {
    /// After a jump, older acknowledgements look fresh for one `lease` of monotonic time. A leader trusts only 3/4 of
    /// its lease, so an undetected jump must be shorter than the remaining quarter. If `offsets` is `None`, no lease is
    /// ever trusted.
    pub fn new(lease: Duration, offsets: Option<fn() -> ClockOffsets>) -> Self {
        let tolerance_ns = TOLERANCE_MAX.min(lease / 5).as_nanos();
        let state = State { offsets: offsets.map(|offsets| offsets()).unwrap_or_default(), distrust_until: None };
        SuspendDetector { lease, tolerance_ns, read_offsets: offsets, state: Mutex::new(state) }
    }

    /// Returns whether the lease may be based on acknowledgements from before a suspension, so a quorum must confirm.
    pub fn is_lease_unsafe(&self) -> bool {
        let Some(offsets) = self.read_offsets else { return true };
        self.detect_jump(offsets());
        self.state.lock().distrust_until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns whether the machine was suspended since the last detected jump.
    fn detect_jump(&self, offsets: ClockOffsets) -> bool {
        let mut state = self.state.lock();
        let jumped = offsets.iter().zip(state.offsets).any(|(now, last)| now.abs_diff(last) > self.tolerance_ns);
        if jumped {
            state.offsets = offsets;
            state.distrust_until = Some(Instant::now() + self.lease);
        }
        jumped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: i128 = 1_000_000;

    #[test]
    fn a_jump_is_distrusted_for_a_whole_lease_however_often_it_is_checked() {
        let detector = SuspendDetector::new(Duration::from_secs(3600), Some(offsets));
        assert!(!detector.is_lease_unsafe());
        let [boot, real] = offsets();
        assert!(detector.detect_jump([boot + 3000 * MS, real]));
        assert!(!detector.detect_jump([boot + 3000 * MS, real]));
        assert!(detector.is_lease_unsafe());
        assert!(detector.is_lease_unsafe());
    }

    #[test]
    fn without_a_clock_that_would_jump_no_lease_is_trusted() {
        assert!(SuspendDetector::new(Duration::from_millis(500), None).is_lease_unsafe());
        let detector = SuspendDetector::new(Duration::from_millis(500), Some(|| [0, 0]));
        assert!(!detector.is_lease_unsafe());
    }

    #[test]
    fn small_jumps_add_up_and_the_wall_clock_counts() {
        let detector = SuspendDetector::new(Duration::from_millis(500), Some(|| [0, 0]));
        assert!(!detector.detect_jump([30 * MS, 0]));
        assert!(detector.detect_jump([60 * MS, 0]));
        assert!(detector.detect_jump([60 * MS, -100 * MS]));
    }

    #[test]
    fn undetected_jumps_are_shorter_than_the_margin_of_a_lease() {
        let detector = SuspendDetector::new(Duration::from_millis(100), Some(|| [0, 0]));
        assert!(!detector.detect_jump([19 * MS, 0]));
        assert!(detector.detect_jump([24 * MS, 0]), "a lease of 100 ms is trusted for 75");
    }
}
