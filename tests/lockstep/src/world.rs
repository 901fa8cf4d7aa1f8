//! The state of a run, in a file that all its processes map into memory. Only the running thread accesses it, so `Cell`
//! is sufficient. All zeros is a valid value for every field.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

use crate::SECOND;
use crate::descriptors::Description;
use crate::processes::Process;
use crate::scheduler::Scheduler;
use crate::tcp::Network;

pub const DESCRIPTIONS_MAX: usize = 8192;
const PROCESSES_MAX: usize = 128;
/// 2030-01-01, which is later than any timestamp in the data written by released versions.
const EPOCH: u64 = 1_893_456_000 * SECOND;
/// The initial monotonic time. It is large because programs subtract hours from it.
const UPTIME: u64 = 1_000_000 * SECOND;

static WORLD: AtomicPtr<World> = AtomicPtr::new(null_mut());

pub struct World {
    /// Nanoseconds since the run began.
    pub now: Cell<u64>,
    pub random_state: Cell<u64>,
    /// A hash of every turn and of every byte that was sent.
    pub trace: Cell<u64>,
    pub launcher: Cell<libc::pid_t>,
    pub output_inodes: Cell<[libc::ino_t; 2]>,
    /// Incremented whenever a real descriptor may have become ready.
    pub kernel_events: Cell<u64>,
    pub scheduler: Scheduler,
    pub processes: [Process; PROCESSES_MAX],
    pub descriptions: [Description; DESCRIPTIONS_MAX],
    pub network: Network,
}

pub fn map(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    file.set_len(size_of::<World>() as u64)?;
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let address = unsafe { libc::mmap(null_mut(), size_of::<World>(), access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    if address == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    WORLD.store(address.cast(), Ordering::Relaxed);
    Ok(())
}

/// Must only be called by simulated threads, which exist only after [`map`].
pub fn world() -> &'static World {
    unsafe { &*WORLD.load(Ordering::Relaxed) }
}

pub fn now() -> u64 {
    world().now.get()
}

/// Returns what a clock showed when the run began.
pub fn origin(clock: libc::clockid_t) -> u64 {
    match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => EPOCH,
        _ => UPTIME,
    }
}

pub fn read_clock(clock: libc::clockid_t) -> libc::timespec {
    let time = origin(clock) + now();
    libc::timespec { tv_sec: (time / SECOND) as i64, tv_nsec: (time % SECOND) as i64 }
}

pub fn nanoseconds(time: &libc::timespec) -> u64 {
    (time.tv_sec as u64).saturating_mul(SECOND).saturating_add(time.tv_nsec as u64)
}

/// SplitMix64 (Steele, Lea, Flood 2014).
pub fn random() -> u64 {
    let state = &world().random_state;
    state.set(state.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    mix(state.get())
}

pub fn random_in(range: Range<u64>) -> u64 {
    range.start + random() % (range.end - range.start)
}

pub fn one_in(count: u64) -> bool {
    random().is_multiple_of(count)
}

fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

pub fn trace(word: u64) {
    world().trace.update(|hash| mix(hash ^ word));
}

pub fn trace_bytes(bytes: &[u8]) {
    let (words, rest) = bytes.as_chunks();
    for word in words.iter() {
        trace(u64::from_le_bytes(*word));
    }
    for byte in rest.iter() {
        trace(u64::from(*byte));
    }
}
