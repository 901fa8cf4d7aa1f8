//! Detects suspensions of the machine, which stop CLOCK_MONOTONIC and with it every lease.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// The largest difference between the progress of two clocks that counts as scheduling noise.
const TOLERANCE_MAX: Duration = Duration::from_millis(50);

/// How far the clocks that continue during a suspension are ahead of the monotonic one, in nanoseconds. CLOCK_BOOTTIME
/// shows a suspended machine, CLOCK_REALTIME a paused one. A step of the wall clock counts too, which costs one quorum
/// round.
pub type Gaps = [i128; 2];

/// The clock source that KVM stops together with the machine, including the wall clock. No clock jumps then, and old
/// acknowledgements look fresh.
const HIDES_PAUSES: &str = "kvm-clock";

#[cfg(target_os = "linux")]
const SINCE_BOOT: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const SINCE_BOOT: ClockId = ClockId::Monotonic;

/// Returns whether this machine's clocks show that a hypervisor paused it. Only those of Linux can.
pub fn shows_pauses() -> bool {
    let source = std::fs::read_to_string("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    cfg!(target_os = "linux") && source.map_or(true, |source| source.trim() != HIDES_PAUSES)
}

fn read(clock: ClockId) -> i128 {
    let time = clock_gettime(clock);
    i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
}

/// Returns the gaps between this machine's clocks.
pub fn gaps() -> Gaps {
    let monotonic = read(ClockId::Monotonic);
    [read(SINCE_BOOT) - monotonic, read(ClockId::Realtime) - monotonic]
}

struct State {
    /// As of the last jump, not of the last check: many small jumps add up.
    gaps: Gaps,
    distrust_until: Option<Instant>,
}

/// Detects suspensions: compares the monotonic clock with those that continue during a suspension.
pub struct SuspendDetector {
    lease: Duration,
    tolerance_ns: u128,
    gaps: Option<fn() -> Gaps>,
    /// Set once the clocks no longer show suspensions.
    blind: AtomicBool,
    state: Mutex<State>,
}

impl SuspendDetector {
    /// After a jump, acknowledgements from before it look fresh for one `lease` of monotonic time. A leader trusts its
    /// lease for 3/4 of that time, so an undetected jump must be shorter than the rest. If `gaps` is `None`, no lease
    /// is ever trusted.
    pub fn new(lease: Duration, gaps: Option<fn() -> Gaps>) -> Self {
        let tolerance_ns = TOLERANCE_MAX.min(lease / 5).as_nanos();
        let state = State { gaps: gaps.map(|gaps| gaps()).unwrap_or_default(), distrust_until: None };
        SuspendDetector { lease, tolerance_ns, gaps, blind: AtomicBool::new(false), state: Mutex::new(state) }
    }

    /// Disables all leases for good: the machine's clocks would no longer show a suspension.
    pub fn distrust(&self) {
        self.blind.store(true, Ordering::Relaxed);
    }

    /// Returns whether a lease may rest on acknowledgements from before a suspension. Only a quorum round is safe then.
    pub fn distrusts(&self) -> bool {
        let Some(gaps) = self.gaps.filter(|_| !self.blind.load(Ordering::Relaxed)) else { return true };
        self.jumped_to(gaps());
        self.state.lock().distrust_until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns whether the machine was suspended since the last detected jump.
    fn jumped_to(&self, gaps: Gaps) -> bool {
        let mut state = self.state.lock();
        let jumped = gaps.iter().zip(state.gaps).any(|(now, then)| now.abs_diff(then) > self.tolerance_ns);
        if jumped {
            state.gaps = gaps;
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
        let detector = SuspendDetector::new(Duration::from_secs(3600), Some(gaps));
        assert!(!detector.distrusts());
        let [boot, real] = gaps();
        assert!(detector.jumped_to([boot + 3000 * MS, real]));
        assert!(!detector.jumped_to([boot + 3000 * MS, real]));
        assert!(detector.distrusts());
        assert!(detector.distrusts());
    }

    #[test]
    fn without_a_clock_that_would_jump_no_lease_is_trusted() {
        assert!(SuspendDetector::new(Duration::from_millis(500), None).distrusts());
        let detector = SuspendDetector::new(Duration::from_millis(500), Some(|| [0, 0]));
        assert!(!detector.distrusts());
        detector.distrust();
        assert!(detector.distrusts());
    }

    #[test]
    fn small_jumps_add_up_and_the_wall_clock_counts() {
        let detector = SuspendDetector::new(Duration::from_millis(500), Some(|| [0, 0]));
        assert!(!detector.jumped_to([30 * MS, 0]));
        assert!(detector.jumped_to([60 * MS, 0]));
        assert!(detector.jumped_to([60 * MS, -100 * MS]));
    }

    #[test]
    fn undetected_jumps_are_shorter_than_the_margin_of_a_lease() {
        let detector = SuspendDetector::new(Duration::from_millis(100), Some(|| [0, 0]));
        assert!(!detector.jumped_to([19 * MS, 0]));
        assert!(detector.jumped_to([24 * MS, 0]), "a lease of 100 ms is trusted for 75");
    }
}
