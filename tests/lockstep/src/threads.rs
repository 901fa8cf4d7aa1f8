//! Simulates threads and locks: futexes for Rust, and pthread primitives for RocksDB and jemalloc.

use std::ptr::without_provenance;
use std::sync::LazyLock;

use libc::{c_int, c_long, c_void, clockid_t, pthread_attr_t, pthread_cond_t, pthread_mutex_t, pthread_t, timespec};

use crate::libc_calls::real;
use crate::processes::abort_run;
use crate::scheduler::{self, WaitKey, current_process};
use crate::world::{nanoseconds, now, origin};
use crate::{MICROSECOND, MILLISECOND, NEVER, SysResult};

/// `PTHREAD_DESTRUCTOR_ITERATIONS`.
const DESTRUCTOR_ROUNDS: usize = 4;

pub type StartRoutine = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

static EXIT_KEY: LazyLock<libc::pthread_key_t> = LazyLock::new(|| {
    let mut key = 0;
    unsafe { libc::pthread_key_create(&raw mut key, Some(leave_last)) };
    key
});

pub unsafe fn create(id: *mut pthread_t, options: *const pthread_attr_t, run: StartRoutine, arg: *mut c_void) -> c_int {
    let start = Box::new((scheduler::add_thread(current_process(), 0), run, arg));
    if real::pthread_create(id, options, enter_and_run, Box::into_raw(start).cast()) != 0 {
        abort_run("the kernel refuses another thread");
    }
    0
}

unsafe extern "C" fn enter_and_run(start: *mut c_void) -> *mut c_void {
    let start = start.cast::<(usize, StartRoutine, *mut c_void)>();
    scheduler::enter((*start).0);
    let (_, run, arg) = *Box::from_raw(start);
    libc::pthread_setspecific(*EXIT_KEY, without_provenance(1));
    run(arg)
}

/// Leaves the simulation in the last destructor round, because other thread-local destructors may still use locks.
unsafe extern "C" fn leave_last(round: *mut c_void) {
    if round.addr() < DESTRUCTOR_ROUNDS {
        libc::pthread_setspecific(*EXIT_KEY, without_provenance(round.addr() + 1));
    } else {
        scheduler::leave([real::getpid(), libc::gettid()]);
    }
}

fn key(address: usize) -> WaitKey {
    WaitKey::Address(current_process(), address)
}

pub unsafe fn deadline(clock: clockid_t, time: *const timespec) -> u64 {
    time.as_ref().map_or(NEVER, |time| nanoseconds(time).saturating_sub(origin(clock)))
}

fn wait_on(address: usize, deadline: u64) -> SysResult<c_long> {
    if scheduler::wait(key(address), deadline) || now() < deadline { Ok(0) } else { Err(libc::ETIMEDOUT) }
}

pub fn wake_waiters(address: usize, count_max: usize) -> c_long {
    let count = scheduler::wake(key(address), count_max);
    if count > 0 {
        scheduler::maybe_preempt();
    }
    count as c_long
}

pub unsafe fn futex(word: *const u32, operation: c_int, value: u32, time: *const timespec) -> SysResult<c_long> {
    let clock = if operation & libc::FUTEX_CLOCK_REALTIME == 0 { libc::CLOCK_MONOTONIC } else { libc::CLOCK_REALTIME };
    let until = match operation & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAKE => return Ok(wake_waiters(word.addr(), value as usize)),
        libc::FUTEX_WAIT => time.as_ref().map_or(NEVER, |time| now().saturating_add(nanoseconds(time))),
        libc::FUTEX_WAIT_BITSET => deadline(clock, time),
        _ => abort_run("this operation of futex is not simulated"),
    };
    if word.read_volatile() == value { wait_on(word.addr(), until) } else { Err(libc::EAGAIN) }
}

pub unsafe fn await_condition(condition: *mut pthread_cond_t, mutex: *mut pthread_mutex_t, deadline: u64) -> c_int {
    libc::pthread_mutex_unlock(mutex);
    let outcome = wait_on(condition.addr(), deadline);
    retry_while_busy(|| libc::pthread_mutex_trylock(mutex));
    outcome.err().unwrap_or(0)
}

/// Polls a lock with backoff. A lock is contended only while its holder is blocked, which is rare, so unlocking does
/// not need to wake anyone.
pub fn retry_while_busy(attempt: impl Fn() -> c_int) -> c_int {
    let mut backoff = 20 * MICROSECOND;
    loop {
        match attempt() {
            libc::EBUSY => scheduler::sleep(backoff),
            outcome => return outcome,
        }
        backoff = (backoff * 2).min(10 * MILLISECOND);
    }
}
