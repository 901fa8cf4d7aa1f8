//! Runs one thread at a time and advances the simulated clock. A thread's turn lasts until it blocks; meanwhile all
//! other threads sleep on a real futex.

use std::cell::Cell;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use libc::{FUTEX_WAIT, FUTEX_WAKE, SYS_futex, SYS_tgkill, c_long, pid_t};

use crate::libc_calls::real;
use crate::processes::{self, Process, abort_run};
use crate::world::{now, one_in, random_in, trace, world};
use crate::{MICROSECOND, MILLISECOND, NEVER};

const THREADS_MAX: usize = 2048;
/// The delay from a thread's wake-up until it runs. The occasional long delay simulates a busy machine.
const WAKE_LATENCY: Range<u64> = MICROSECOND..50 * MICROSECOND;
const LONG_WAKE_LATENCY: Range<u64> = MILLISECOND..10 * MILLISECOND;
const WAKES_PER_LONG_LATENCY: u64 = 500;
const WAKES_PER_PREEMPTION: u64 = 32;
/// A thread is preempted after this many clock reads, so that a busy loop cannot starve the others.
const CLOCK_READS_PER_TIME_SLICE: u32 = 1000;
/// In real time. A longer turn means that the thread crashed, is spinning, or blocks in an unsimulated call.
const TURN_SECONDS_MAX: u32 = 120;

thread_local! {
    static THREAD_SLOT: Cell<Option<usize>> = const { Cell::new(None) };
}

pub struct Scheduler {
    pub turns: Cell<u64>,
    /// The simulated time that each turn takes.
    pub turn_cost: Cell<u64>,
    current: Cell<usize>,
    clock_reads: Cell<u32>,
    slots_used: Cell<usize>,
    /// The pid and tid of a thread that has left the simulation but not yet exited. Tid 0 means the whole process.
    exiting: Cell<[pid_t; 2]>,
    threads: [Thread; THREADS_MAX],
}

pub struct Thread {
    due: Cell<u64>,
    wait_key: Cell<WaitKey>,
    has_turn: AtomicU32,
    process: Cell<u8>,
    is_alive: Cell<bool>,
    is_stopped: Cell<bool>,
}

/// The event that ends a wait before its deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum WaitKey {
    Nothing,
    /// A futex or a condition variable in one process.
    Address(u8, usize),
    /// An event of this description, or of any descriptor of the real kernel.
    Description(usize),
}

fn scheduler() -> &'static Scheduler {
    &world().scheduler
}

fn threads() -> impl Iterator<Item = (usize, &'static Thread)> {
    let slots = &scheduler().threads[..scheduler().slots_used.get()];
    slots.iter().enumerate().filter(|(_, thread)| thread.is_alive.get())
}

fn threads_of(process: u8) -> impl Iterator<Item = &'static Thread> {
    threads().map(|(_, thread)| thread).filter(move |thread| thread.process.get() == process)
}

/// False before the process joins the run, after the thread leaves it, and in the handler of an external signal.
pub fn is_simulated() -> bool {
    THREAD_SLOT.get().is_some_and(|slot| slot == scheduler().current.get())
}

fn current_thread() -> &'static Thread {
    &scheduler().threads[scheduler().current.get()]
}

pub fn current_process() -> u8 {
    current_thread().process.get()
}

/// Returns the slot of a new thread, which must then call [`enter`].
pub fn add_thread(process: u8, delay: u64) -> usize {
    let free = scheduler().threads.iter().enumerate().find(|(_, thread)| !thread.is_alive.get());
    let (slot, thread) = free.unwrap_or_else(|| abort_run("too many threads"));
    scheduler().slots_used.update(|used| used.max(slot + 1));
    thread.is_alive.set(true);
    thread.is_stopped.set(false);
    thread.process.set(process);
    thread.wait_key.set(WaitKey::Nothing);
    thread.due.set(now() + delay + wake_latency());
    slot
}

pub fn enter(slot: usize) {
    await_turn(slot);
    THREAD_SLOT.set(Some(slot));
}

/// Leaves the simulation permanently. The next thread waits until `exiting` has really exited.
pub fn leave(exiting: [pid_t; 2]) {
    current_thread().is_alive.set(false);
    scheduler().exiting.set(exiting);
    THREAD_SLOT.set(None);
    switch_to(choose_next());
}

pub fn remove_threads(process: u8) {
    for thread in threads_of(process) {
        thread.is_alive.set(false);
    }
}

/// Removes the other threads of the current process. Returns the caller's slot.
pub fn remove_sibling_threads() -> usize {
    remove_threads(current_process());
    current_thread().is_alive.set(true);
    scheduler().current.get()
}

pub fn set_stopped(process: u8, is_stopped: bool) {
    for thread in threads_of(process) {
        thread.is_stopped.set(is_stopped);
    }
}

/// Schedules one thread of the process, so that it handles the pending signals.
pub fn interrupt(process: u8) {
    for thread in threads_of(process).take(1) {
        thread.due.set(now());
    }
}

/// Blocks until woken or until `deadline`, and may wake spuriously. Returns whether [`wake`] ended the wait.
pub fn wait(key: WaitKey, deadline: u64) -> bool {
    let slot = scheduler().current.get();
    let thread = current_thread();
    let errno = unsafe { *libc::__errno_location() };
    thread.wait_key.set(key);
    thread.due.set(deadline.max(now()));
    let next = choose_next();
    if next != slot {
        switch_to(next);
        await_turn(slot);
    }
    let was_woken = thread.wait_key.replace(WaitKey::Nothing) != key;
    processes::raise_pending_signals();
    unsafe { *libc::__errno_location() = errno };
    was_woken
}

pub fn sleep(duration: u64) {
    let deadline = now().saturating_add(duration.max(1));
    while now() < deadline {
        wait(WaitKey::Nothing, deadline);
    }
}

pub fn yield_now() {
    sleep(wake_latency());
}

pub fn count_clock_read() {
    scheduler().clock_reads.update(|count| count + 1);
    if scheduler().clock_reads.get() > CLOCK_READS_PER_TIME_SLICE {
        sleep(MILLISECOND);
    }
}

/// Sometimes lets a thread that was just woken run first.
pub fn maybe_preempt() {
    if one_in(WAKES_PER_PREEMPTION) {
        yield_now();
    }
}

/// Returns the number of threads woken.
pub fn wake(key: WaitKey, count_max: usize) -> usize {
    let mut count = 0;
    for (_, thread) in threads().filter(|(_, thread)| thread.wait_key.get() == key).take(count_max) {
        thread.wait_key.set(WaitKey::Nothing);
        thread.due.update(|due| due.min(now() + wake_latency()));
        count += 1;
    }
    count
}

/// Wakes the threads with a matching key shortly after `time`, unless they are woken earlier.
pub fn wake_at(time: u64, matches: impl Fn(WaitKey) -> bool) {
    for (_, thread) in threads().filter(|(_, thread)| matches(thread.wait_key.get())) {
        thread.due.update(|due| due.min(time + wake_latency()));
    }
}

fn wake_latency() -> u64 {
    random_in(if one_in(WAKES_PER_LONG_LATENCY) { LONG_WAKE_LATENCY } else { WAKE_LATENCY })
}

fn choose_next() -> usize {
    let runnable = threads().filter(|(_, thread)| !thread.is_stopped.get());
    let first = runnable.map(|(slot, thread)| (thread.due.get(), slot)).min().filter(|(due, _)| *due != NEVER);
    let (due, slot) = first.unwrap_or_else(|| abort_run("all threads wait for ever"));
    world().now.set(due.max(now() + scheduler().turn_cost.get()));
    scheduler().clock_reads.set(0);
    scheduler().turns.update(|turns| turns + 1);
    trace(now() ^ (slot as u64) << 52);
    slot
}

pub fn switch_to(slot: usize) {
    scheduler().current.set(slot);
    let word = &scheduler().threads[slot].has_turn;
    word.store(1, Ordering::Release);
    unsafe { real::syscall(SYS_futex, word.as_ptr() as c_long, FUTEX_WAKE.into(), 1, 0, 0, 0) };
}

/// While it waits, the first thread of each process also checks every second that the run is making progress.
fn await_turn(slot: usize) {
    let thread = &scheduler().threads[slot];
    let second = libc::timespec { tv_sec: 1, tv_nsec: 0 };
    let is_first = Process::by_slot(thread.process.get()).first_thread.get() == slot;
    let timeout = if is_first { &raw const second as c_long } else { 0 };
    let mut last_turn = 0;
    let mut seconds = 0;
    while thread.has_turn.swap(0, Ordering::Acquire) == 0 {
        let word = thread.has_turn.as_ptr() as c_long;
        if unsafe { real::syscall(SYS_futex, word, FUTEX_WAIT.into(), 0, timeout, 0, 0) } < 0 {
            let turn = scheduler().turns.get();
            seconds = if std::mem::replace(&mut last_turn, turn) == turn { seconds + 1 } else { 0 };
            check_progress(seconds);
        }
    }
    match scheduler().exiting.take() {
        [0, _] => {}
        [pid, 0] => processes::await_exit(pid),
        [pid, tid] => await_thread_exit(pid, tid),
    }
}

fn check_progress(turn_seconds: u32) {
    if unsafe { real::kill(world().launcher.get(), 0) } != 0 {
        unsafe { real::_exit(1) };
    }
    if turn_seconds > TURN_SECONDS_MAX {
        abort_run(&format!("process {} has crashed, or waits outside the simulation", Process::current().pid.get()));
    }
}

fn await_thread_exit(pid: pid_t, tid: pid_t) {
    while unsafe { real::syscall(SYS_tgkill, pid.into(), tid.into(), 0, 0, 0, 0) } == 0 {
        unsafe { real::usleep(20) };
    }
}
