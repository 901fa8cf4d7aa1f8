//! Passes the turn from thread to thread, and moves the clock. All other threads sleep in the real kernel.

use std::cell::Cell;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use libc::{FUTEX_WAIT, FUTEX_WAKE, SYS_futex, SYS_tgkill, c_long, pid_t};

use crate::libc_calls::real;
use crate::processes::{self, Process, abort_run};
use crate::world::{now, one_in, random_in, trace, world};
use crate::{MICROSECOND, MILLISECOND, NEVER};

const THREADS_MAX: usize = 2048;
/// From a thread's wake-up to its turn. Now and then the machine is busy.
const WAKE_LATENCY: Range<u64> = MICROSECOND..50 * MICROSECOND;
const LONG_WAKE_LATENCY: Range<u64> = MILLISECOND..10 * MILLISECOND;
const WAKES_PER_LONG_LATENCY: u64 = 500;
const WAKES_PER_PREEMPTION: u64 = 32;
/// A thread that never waits must not stop the others.
const CLOCK_READS_PER_TIME_SLICE: u32 = 1000;
/// In real time. Then the thread has crashed, spins, or waits in a call that is not simulated.
const TURN_SECONDS_MAX: u32 = 120;

thread_local! {
    static OWN_THREAD: Cell<Option<usize>> = const { Cell::new(None) };
}

pub struct Scheduler {
    pub turns: Cell<u64>,
    /// The simulated time that each turn takes.
    pub turn_cost: Cell<u64>,
    current: Cell<usize>,
    clock_reads: Cell<u32>,
    slots_used: Cell<usize>,
    /// The process and the thread that have passed the turn on for good, and still run. Thread 0 means all.
    exiting: Cell<[pid_t; 2]>,
    threads: [Thread; THREADS_MAX],
}

pub struct Thread {
    due: Cell<u64>,
    awaited: Cell<WaitKey>,
    has_turn: AtomicU32,
    process: Cell<u8>,
    is_alive: Cell<bool>,
    is_stopped: Cell<bool>,
}

/// What ends a wait before its deadline.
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

/// False before a process has joined, after a thread has left, and in the handler of a signal from outside.
pub fn is_simulated() -> bool {
    OWN_THREAD.get().is_some_and(|own| own == scheduler().current.get())
}

fn own_thread() -> &'static Thread {
    &scheduler().threads[scheduler().current.get()]
}

pub fn own_process() -> u8 {
    own_thread().process.get()
}

/// Returns the slot of a new thread, which must then call [`enter`].
pub fn add_thread(process: u8, delay: u64) -> usize {
    let free = scheduler().threads.iter().enumerate().find(|(_, thread)| !thread.is_alive.get());
    let (slot, thread) = free.unwrap_or_else(|| abort_run("too many threads"));
    scheduler().slots_used.update(|used| used.max(slot + 1));
    thread.is_alive.set(true);
    thread.is_stopped.set(false);
    thread.process.set(process);
    thread.awaited.set(WaitKey::Nothing);
    thread.due.set(now() + delay + wake_latency());
    slot
}

pub fn enter(slot: usize) {
    await_turn(slot);
    OWN_THREAD.set(Some(slot));
}

/// Passes the turn on for good. The next thread waits until the kernel has ended `exiting`.
pub fn leave(exiting: [pid_t; 2]) {
    own_thread().is_alive.set(false);
    scheduler().exiting.set(exiting);
    OWN_THREAD.set(None);
    give_turn(choose_next());
}

pub fn remove_threads(process: u8) {
    threads_of(process).for_each(|thread| thread.is_alive.set(false));
}

/// Returns the slot of the caller, who remains.
pub fn remove_sibling_threads() -> usize {
    remove_threads(own_process());
    own_thread().is_alive.set(true);
    scheduler().current.get()
}

pub fn set_stopped(process: u8, is_stopped: bool) {
    threads_of(process).for_each(|thread| thread.is_stopped.set(is_stopped));
}

/// Gives one thread of the process a turn, in which it finds a signal.
pub fn interrupt(process: u8) {
    threads_of(process).take(1).for_each(|thread| thread.due.set(now()));
}

/// May return early, as the kernel's waits do. Returns whether [`wake`] was the reason.
pub fn wait(key: WaitKey, deadline: u64) -> bool {
    let (own, thread) = (scheduler().current.get(), own_thread());
    let errno = unsafe { *libc::__errno_location() };
    thread.awaited.set(key);
    thread.due.set(deadline.max(now()));
    let next = choose_next();
    if next != own {
        give_turn(next);
        await_turn(own);
    }
    let was_woken = thread.awaited.replace(WaitKey::Nothing) != key;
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

pub fn yield_turn() {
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
        yield_turn();
    }
}

/// Returns the number of threads that it has woken.
pub fn wake(key: WaitKey, count_max: usize) -> usize {
    let mut count = 0;
    for (_, thread) in threads().filter(|(_, thread)| thread.awaited.get() == key).take(count_max) {
        thread.awaited.set(WaitKey::Nothing);
        thread.due.update(|due| due.min(now() + wake_latency()));
        count += 1;
    }
    count
}

/// Ends the chosen waits soon after `time`, unless something else does so earlier.
pub fn wake_at(time: u64, is_chosen: impl Fn(WaitKey) -> bool) {
    for (_, thread) in threads().filter(|(_, thread)| is_chosen(thread.awaited.get())) {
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

pub fn give_turn(slot: usize) {
    scheduler().current.set(slot);
    let word = &scheduler().threads[slot].has_turn;
    word.store(1, Ordering::Release);
    unsafe { real::syscall(SYS_futex, word.as_ptr() as c_long, FUTEX_WAKE.into(), 1, 0, 0, 0) };
}

/// The first thread of each process also looks each second whether the run goes on.
fn await_turn(slot: usize) {
    let thread = &scheduler().threads[slot];
    let second = libc::timespec { tv_sec: 1, tv_nsec: 0 };
    let is_first = Process::at(thread.process.get()).first_thread.get() == slot;
    let timeout = if is_first { &raw const second as c_long } else { 0 };
    let (mut last_turn, mut seconds) = (0, 0);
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
        [pid, 0] => processes::await_death(pid),
        [pid, tid] => await_thread_exit(pid, tid),
    }
}

fn check_progress(seconds_of_turn: u32) {
    if unsafe { real::kill(world().launcher.get(), 0) } != 0 {
        unsafe { real::_exit(1) };
    }
    if seconds_of_turn > TURN_SECONDS_MAX {
        abort_run(&format!("process {} has crashed, or waits outside the simulation", Process::own().pid.get()));
    }
}

fn await_thread_exit(pid: pid_t, tid: pid_t) {
    while unsafe { real::syscall(SYS_tgkill, pid.into(), tid.into(), 0, 0, 0, 0) } == 0 {
        unsafe { real::usleep(20) };
    }
}
