//! The life cycle of simulated processes: joining the run, spawning children, signals and exit.

use std::cell::Cell;
use std::ffi::{CStr, CString};
use std::path::Path;
use std::ptr::null;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};

use libc::{c_char, c_int, pid_t};

use crate::descriptors::{self, DescriptorTable};
use crate::libc_calls::real;
use crate::scheduler::{self, current_process};
use crate::world::{self, now, world};
use crate::{MICROSECOND, MILLISECOND, NEVER, epoll};

/// Name prefixes of the programs that join the run. Any other, such as `cp`, runs to completion with the clock stopped.
const SIMULATED_PROGRAMS: [&str; 3] = ["roost", "setpriv", "kill"];
const START_TIME_MIN: u64 = 30 * MILLISECOND;
const TURNS_PER_START: u64 = 750;
/// Roughly how long a thread of an unoptimized node computes between two waits.
const DEFAULT_TURN_COST: u64 = 200 * MICROSECOND;
const FIRST_PROCESS: u8 = 0;

#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = join;
#[used]
#[unsafe(link_section = ".fini_array")]
static AFTER_MAIN: extern "C" fn() = leave;

pub struct Process {
    /// 0 in a free slot.
    pub pid: Cell<pid_t>,
    pub first_thread: Cell<usize>,
    /// The simulated host, for network partitions.
    pub host: Cell<u8>,
    pending_signals: Cell<u64>,
    /// Set by the new process while its parent has the turn.
    has_started: AtomicBool,
    pub descriptors: DescriptorTable,
}

impl Process {
    pub fn by_slot(slot: u8) -> &'static Process {
        &world().processes[usize::from(slot)]
    }

    pub fn current() -> &'static Process {
        Process::by_slot(current_process())
    }
}

fn slot_of(pid: pid_t) -> Option<u8> {
    world().processes.iter().position(|process| process.pid.get() == pid).map(|slot| slot as u8)
}

fn env_var<T: FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok()?.parse().ok()
}

extern "C" fn join() {
    let Some(path) = env_var::<String>("LOCKSTEP_WORLD") else { return };
    if let Err(error) = world::map(Path::new(&path)) {
        eprintln!("lockstep: {path}: {error}");
        std::process::abort();
    }
    let process = Process::by_slot(env_var("LOCKSTEP_PROCESS").unwrap_or_else(begin_run));
    process.has_started.store(true, Ordering::Release);
    scheduler::enter(process.first_thread.get());
    process.host.set(env_var("LOCKSTEP_HOST").unwrap_or(0));
    unsafe { libc::signal(libc::SIGABRT, leave as *const () as libc::sighandler_t) };
}

fn begin_run() -> u8 {
    world().random_state.set(env_var("LOCKSTEP_SEED").unwrap_or(0));
    world().scheduler.turn_cost.set(env_var("LOCKSTEP_TURN_NS").unwrap_or(DEFAULT_TURN_COST));
    world().output_inodes.set([libc::STDOUT_FILENO, libc::STDERR_FILENO].map(descriptors::inode));
    world().launcher.set(unsafe { libc::getppid() });
    Process::by_slot(FIRST_PROCESS).pid.set(unsafe { real::getpid() });
    scheduler::switch_to(scheduler::add_thread(FIRST_PROCESS, 0));
    FIRST_PROCESS
}

/// Removes an exiting process from the simulation. The exit of the first process ends the run.
pub extern "C" fn leave() {
    if !scheduler::is_simulated() {
        return;
    }
    if current_process() == FIRST_PROCESS {
        let seconds = now() as f64 / 1e9;
        let turns = world().scheduler.turns.get();
        eprintln!("lockstep: trace {:016x} after {seconds:.3} s and {turns} turns", world().trace.get());
        return kill_others();
    }
    remove(current_process());
    scheduler::leave([unsafe { real::getpid() }, 0]);
}

fn remove(slot: u8) {
    scheduler::remove_threads(slot);
    descriptors::close_all(Process::by_slot(slot));
    Process::by_slot(slot).pid.set(0);
    Process::by_slot(slot).pending_signals.set(0);
    epoll::notify_kernel_event();
}

fn kill_others() {
    let own_pid = unsafe { real::getpid() };
    for pid in world().processes.iter().map(|process| process.pid.get()).filter(|pid| ![0, own_pid].contains(pid)) {
        unsafe { real::kill(pid, libc::SIGKILL) };
    }
}

pub fn abort_run(reason: &str) -> ! {
    let line = format!("lockstep: {reason}\n");
    let stderr = format!("/proc/{}/fd/2\0", world().launcher.get());
    let stderr = unsafe { real::open(stderr.as_ptr().cast(), libc::O_WRONLY | libc::O_APPEND, 0) };
    unsafe { real::write(stderr.max(libc::STDERR_FILENO), line.as_ptr().cast(), line.len()) };
    kill_others();
    unsafe { real::_exit(1) }
}

/// Waits in real time until the kernel has closed the files of a process.
pub fn await_exit(pid: pid_t) {
    await_exit_or(pid, &AtomicBool::new(false));
}

fn await_exit_or(pid: pid_t, flag: &AtomicBool) {
    unsafe {
        let fd = real::syscall(libc::SYS_pidfd_open, pid.into(), 0, 0, 0, 0, 0) as c_int;
        if fd < 0 && real::kill(pid, 0) == 0 {
            abort_run("pidfd_open fails; it needs Linux 5.3");
        }
        let mut exit = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        while fd >= 0 && !flag.load(Ordering::Acquire) && real::poll(&raw mut exit, 1, 1) <= 0 {}
        real::close(fd);
    }
}

/// `start` is `posix_spawnp` with the given environment, and sets `pid`.
pub unsafe fn spawn(
    pid: *mut pid_t,
    program: &CStr,
    environment: *const *const c_char,
    start: impl FnOnce(*const *const c_char) -> c_int,
) -> c_int {
    let program = program.to_string_lossy();
    let name = program.rsplit('/').next().unwrap_or_default();
    let joins = SIMULATED_PROGRAMS.iter().any(|prefix| name.starts_with(prefix));
    let slot = joins.then(|| slot_of(0).unwrap_or_else(|| abort_run("too many processes")));
    if let Some(slot) = slot {
        let start_time = START_TIME_MIN.max(world().scheduler.turn_cost.get() * TURNS_PER_START);
        Process::by_slot(slot).first_thread.set(scheduler::add_thread(slot, start_time));
        Process::by_slot(slot).has_started.store(false, Ordering::Relaxed);
    }
    let variables = child_environment(environment, slot);
    let pointers: Vec<_> = variables.iter().map(|variable| variable.as_ptr()).chain([null()]).collect();
    let error = start(pointers.as_ptr());
    match (slot, error) {
        (Some(slot), 0) => {
            Process::by_slot(slot).pid.set(*pid);
            // The child may still hold copies of the parent's pipes and locks.
            await_exit_or(*pid, &Process::by_slot(slot).has_started);
        }
        (Some(slot), _) => scheduler::remove_threads(slot),
        (None, 0) => await_exit(*pid),
        (None, _) => {}
    }
    error
}

/// A library that the parent preloads into its child goes first, so that its libc calls reach this library.
unsafe fn child_environment(envp: *const *const c_char, slot: Option<u8>) -> Vec<CString> {
    let pointers = (0..).map(|index| *envp.add(index)).take_while(|pointer| !pointer.is_null());
    let mut vars: Vec<String> =
        pointers.map(|pointer| CStr::from_ptr(pointer).to_string_lossy().into_owned()).collect();
    let preloaded = vars.iter().find_map(|var| var.strip_prefix("LD_PRELOAD=")).unwrap_or_default().to_owned();
    vars.retain(|var| {
        !["LD_PRELOAD=", "LOCKSTEP_WORLD=", "LOCKSTEP_PROCESS="].iter().any(|name| var.starts_with(name))
    });
    if let Some(slot) = slot {
        let inherited = |name| env_var::<String>(name).unwrap_or_default();
        vars.push(format!("LD_PRELOAD={preloaded} {}", inherited("LD_PRELOAD")));
        vars.push(format!("LOCKSTEP_WORLD={}", inherited("LOCKSTEP_WORLD")));
        vars.push(format!("LOCKSTEP_PROCESS={slot}"));
    }
    vars.into_iter().filter_map(|var| CString::new(var).ok()).collect()
}

/// The new program continues the current turn.
pub unsafe fn exec(program: *const c_char, arguments: *const *const c_char) -> ! {
    let process = Process::current();
    descriptors::close_all(process);
    process.first_thread.set(scheduler::remove_sibling_threads());
    scheduler::switch_to(process.first_thread.get());
    real::execvp(program, arguments);
    abort_run(&format!("cannot execute {:?}", CStr::from_ptr(program)))
}

pub unsafe fn kill(pid: pid_t, signal: c_int) -> c_int {
    let Some(slot) = slot_of(pid).filter(|_| pid > 0 && signal > 0) else { return real::kill(pid, 0) };
    match signal {
        libc::SIGKILL => {
            real::kill(pid, signal);
            await_exit(pid);
            remove(slot);
        }
        libc::SIGSTOP | libc::SIGCONT => scheduler::set_stopped(slot, signal == libc::SIGSTOP),
        _ => {
            Process::by_slot(slot).pending_signals.update(|pending| pending | 1 << signal);
            scheduler::interrupt(slot);
        }
    }
    0
}

/// Raises the signals that other processes have sent, so that the handlers run during this process's own turn.
pub fn raise_pending_signals() {
    let pending = &Process::current().pending_signals;
    while pending.get() != 0 {
        let signal = pending.get().trailing_zeros() as c_int;
        pending.update(|pending| pending & (pending - 1));
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(signal, null(), &raw mut action);
            if action.sa_sigaction == libc::SIG_DFL {
                leave();
            }
            libc::raise(signal);
        }
    }
}

pub unsafe fn waitpid(pid: pid_t, status: *mut c_int, options: c_int) -> pid_t {
    loop {
        match real::waitpid(pid, status, options | libc::WNOHANG) {
            0 if options & libc::WNOHANG == 0 => epoll::await_kernel_event(NEVER),
            outcome => return outcome,
        }
    }
}
