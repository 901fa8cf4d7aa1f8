//! A thread that takes the node out of service when one of its parts hangs, usually on the disk. It runs outside the
//! Raft and server Tokio runtimes, and never touches the disk.
//!
//! A hang that most nodes share is not helped by that, so they keep their roles and wait for it to end.
//!
//! Stalls are measured in watchdog polls, so a pause of the whole process or machine does not count.

use std::fs;
use std::io;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use roost_cluster::raft_node::RaftNode;
use roost_platform::process::sockets;
use roost_raft::host::HostProgress;
use roost_raft::injected_bug;
use tokio::runtime::{Builder, Handle};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A blocked server disconnects its callers after this time, so that Milvus can write again within 3 s of an election.
const SERVER_BLOCKED_MAX: Duration = Duration::from_secs(2);
/// A leader that takes this long to apply an entry blocks all writes, although its followers may have applied it.
const APPLY_STALL_MAX: Duration = Duration::from_secs(5);
/// A leader whose sync hangs still commits through its followers, but then the cluster tolerates no further failure.
const SYNC_STALL_MAX: Duration = Duration::from_secs(2);
/// Time until the process aborts. Callers fail over much earlier, so it can outlast brief network disk stalls.
const HANG_MAX: Duration = Duration::from_secs(30);
/// The same if the other nodes hang too. The cause is then likely their storage, but a restart would end a deadlock.
const SHARED_HANG_MAX: Duration = Duration::from_secs(600);
/// Less than [`SERVER_BLOCKED_MAX`], so that the others have said that they are blocked when the leader resigns.
const BLOCKED_MIN: Duration = Duration::from_secs(1);

pub(super) const SERVER_THREADS: &str = "roost";
pub(super) const RAFT_THREADS: &str = "raft";

/// How long the disk sync, the state machine's apply, the Raft runtime and the server runtime have been stalled.
#[derive(Clone, Copy, Debug, Default)]
struct Stalls {
    sync: Duration,
    apply: Duration,
    raft: Duration,
    server: Duration,
}

#[derive(Debug, PartialEq, Eq)]
enum WatchdogAction {
    /// Transfers the leadership.
    Resign(&'static str),
    /// Also disconnects the callers, whom the server cannot answer.
    ResignAndDisconnect(&'static str),
    /// Aborts if the other nodes work without this one.
    AbortIfAlone(&'static str),
    Abort(&'static str),
}

impl Stalls {
    fn is_blocked(self) -> bool {
        self.server.max(self.sync) >= BLOCKED_MIN
    }

    fn action(self) -> Option<WatchdogAction> {
        // Repeat the action periodically, because a leadership transfer may fail and callers may reconnect.
        let is_due =
            |stall: Duration, max: Duration| !stall.is_zero() && stall.as_millis().is_multiple_of(max.as_millis());
        let hangs = [
            (self.server, "the server's threads are blocked"),
            (self.raft, "Raft's thread is blocked"),
            (self.sync, "a sync of the disk does not end"),
        ];
        let (longest, reason) = hangs.into_iter().max_by_key(|(stall, _)| *stall)?;
        if longest >= SHARED_HANG_MAX {
            Some(WatchdogAction::Abort(reason))
        } else if is_due(longest, HANG_MAX) {
            Some(WatchdogAction::AbortIfAlone(reason))
        } else if is_due(self.server, SERVER_BLOCKED_MAX) {
            Some(WatchdogAction::ResignAndDisconnect("the server's threads are blocked"))
        } else if is_due(self.sync, SYNC_STALL_MAX) {
            Some(WatchdogAction::Resign("a sync of the disk does not end"))
        } else if is_due(self.apply, APPLY_STALL_MAX) {
            Some(WatchdogAction::Resign("an entry of the Raft log is not applied"))
        } else {
            None
        }
    }
}

pub(super) struct Watchdog {
    pub progress: HostProgress,
    pub raft: Weak<dyn RaftNode>,
    pub raft_runtime: Handle,
    pub server_runtime: Handle,
    /// The ports of the client and internal listeners.
    pub caller_ports: [u16; 2],
}

impl Watchdog {
    /// The thread runs until the process ends, because a shutdown can hang too.
    pub fn start(self) -> io::Result<()> {
        if injected_bug::is_active("keep-callers") {
            return Ok(());
        }
        thread::Builder::new().name("watchdog".into()).spawn(move || self.run()).map(drop)
    }

    fn run(&self) {
        let mut sync = StallTimer::default();
        let mut apply = StallTimer::default();
        let mut raft = RuntimeProbe::new(self.raft_runtime.clone(), RAFT_THREADS);
        let mut server = RuntimeProbe::new(self.server_runtime.clone(), SERVER_THREADS);
        loop {
            thread::sleep(POLL_INTERVAL);
            let stalls = Stalls {
                sync: sync.poll(self.progress.sync_in_flight()),
                apply: apply.poll(self.progress.applied_index_if_behind()),
                raft: raft.poll(),
                server: server.poll(),
            };
            self.progress.set_blocked(stalls.is_blocked());
            match stalls.action() {
                Some(WatchdogAction::Resign(reason)) => self.resign(reason),
                Some(WatchdogAction::ResignAndDisconnect(reason)) => {
                    sockets::disconnect_callers(&self.caller_ports);
                    self.resign(reason);
                }
                Some(WatchdogAction::AbortIfAlone(reason)) => self.abort_if_alone(reason),
                Some(WatchdogAction::Abort(reason)) => abort(reason),
                None => {}
            }
        }
    }

    /// Asks the peers from a new thread and runtime, because the node's own may hang.
    fn abort_if_alone(&self, reason: &'static str) {
        let progress = self.progress.clone();
        let _ = thread::Builder::new().spawn(move || {
            let Ok(runtime) = Builder::new_current_thread().enable_all().build() else { return };
            if runtime.block_on(progress.others_have_majority()) {
                abort(reason);
            }
            tracing::error!(reason, "this node hangs, and waits because the others have no majority either");
        });
    }

    fn resign(&self, reason: &'static str) {
        spawn_log(move || tracing::error!(reason, "this node hangs, and makes way for the others; check its disk"));
        let raft = self.raft.clone();
        self.raft_runtime.spawn(async move {
            if let Some(raft) = raft.upgrade() {
                let _ = tokio::time::timeout(super::TRANSFER_TIMEOUT, raft.transfer_leadership()).await;
            }
        });
    }
}

/// Aborts, because an orderly exit would wait for RocksDB.
fn abort(reason: &'static str) -> ! {
    sockets::shut_down_all();
    spawn_log(move || {
        tracing::error!(reason, "this node has hung for at least {HANG_MAX:?}, and stops; check its disk")
    });
    thread::sleep(POLL_INTERVAL);
    std::process::abort()
}

/// Logs on a new thread, because logging itself may hang.
fn spawn_log(write: impl FnOnce() + Send + 'static) {
    let _ = thread::Builder::new().spawn(write);
}

/// Measures how long the same work has been in flight.
struct StallTimer<Work> {
    last: Option<Work>,
    stall: Duration,
}

impl<Work> Default for StallTimer<Work> {
    fn default() -> Self {
        StallTimer { last: None, stall: Duration::ZERO }
    }
}

impl<Work: PartialEq> StallTimer<Work> {
    fn poll(&mut self, in_flight: Option<Work>) -> Duration {
        let is_same = in_flight.is_some() && in_flight == self.last;
        self.stall = if is_same { self.stall + POLL_INTERVAL } else { Duration::ZERO };
        self.last = in_flight;
        self.stall
    }
}

/// Measures how long a runtime has failed to run a probe task while none of its threads was runnable. A runtime that is
/// merely busy or starved of CPU does not count as blocked.
struct RuntimeProbe {
    runtime: Handle,
    thread_name: &'static str,
    /// The pending probe task holds a clone.
    token: Arc<()>,
    blocked: Duration,
}

impl RuntimeProbe {
    fn new(runtime: Handle, thread_name: &'static str) -> Self {
        RuntimeProbe { runtime, thread_name, token: Arc::new(()), blocked: Duration::ZERO }
    }

    fn poll(&mut self) -> Duration {
        if Arc::strong_count(&self.token) == 1 {
            let token = self.token.clone();
            self.runtime.spawn(async move { drop(token) });
            self.blocked = Duration::ZERO;
        } else if all_threads_sleep(self.thread_name) {
            self.blocked += POLL_INTERVAL;
        } else {
            self.blocked = Duration::ZERO;
        }
        self.blocked
    }
}

/// Reads `/proc`, so it always returns false outside Linux.
fn all_threads_sleep(name: &str) -> bool {
    let Ok(threads) = fs::read_dir("/proc/self/task") else { return false };
    let runnable = format!("({name}) R");
    let mut states = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    !states.any(|state| state.contains(&runnable))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;

    use tokio::runtime::Runtime;

    use super::*;

    fn runtime(name: &'static str) -> (Runtime, RuntimeProbe) {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name(name).build().unwrap();
        let probe = RuntimeProbe::new(runtime.handle().clone(), name);
        (runtime, probe)
    }

    #[test]
    fn a_stall_ends_with_its_work() {
        let mut timer = StallTimer::default();
        let stalls = [None, None, Some(1), Some(1), Some(1), Some(2), None].map(|work| timer.poll(work));
        assert_eq!(stalls, [0, 0, 0, 1, 2, 0, 0].map(|polls| POLL_INTERVAL * polls));
    }

    #[test]
    fn a_node_resigns_first_and_aborts_much_later() {
        let after = |seconds, stalls: fn(Duration) -> Stalls| stalls(Duration::from_secs(seconds)).action();
        let server = |server| Stalls { server, ..Stalls::default() };
        assert_eq!([after(0, server), after(1, server), after(3, server)], [None, None, None]);
        assert!(matches!(after(2, server), Some(WatchdogAction::ResignAndDisconnect(_))));
        assert!(matches!(after(30, server), Some(WatchdogAction::AbortIfAlone(_))));
        assert!(matches!(after(600, server), Some(WatchdogAction::Abort(_))));
        let sync = |sync| Stalls { sync, ..Stalls::default() };
        assert_eq!(after(1, sync), None);
        assert!(matches!(after(2, sync), Some(WatchdogAction::Resign(_))));
        assert!(matches!(after(30, sync), Some(WatchdogAction::AbortIfAlone(_))));
        // An apply stall never aborts, because every node would hit the same slow entry again after a restart.
        assert!(matches!(after(60, |apply| Stalls { apply, ..Stalls::default() }), Some(WatchdogAction::Resign(_))));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_blocked_runtime_counts_until_it_runs_again() {
        let (runtime, mut probe) = runtime("blocked");
        let (release, released) = mpsc::channel::<()>();
        runtime.spawn(async move { released.recv() });
        while probe.poll() < SERVER_BLOCKED_MAX {
            thread::yield_now();
        }
        drop(release);
        while !probe.poll().is_zero() {
            thread::yield_now();
        }
    }

    #[test]
    fn a_busy_runtime_does_not_count() {
        let (runtime, mut probe) = runtime("busy");
        let [spins, ends] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let flags = (spins.clone(), ends.clone());
        runtime.spawn(async move {
            while !flags.1.load(Ordering::Relaxed) {
                flags.0.store(true, Ordering::Relaxed);
            }
        });
        while !spins.load(Ordering::Relaxed) {
            thread::yield_now();
        }
        let longest = (0..20).map(|_| probe.poll()).max();
        ends.store(true, Ordering::Relaxed);
        assert!(longest < Some(SERVER_BLOCKED_MAX), "{longest:?}");
    }
}
