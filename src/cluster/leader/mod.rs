//! Runs the background tasks of the leader. Each task runs for one term in which this node leads, and is cancelled when
//! the term ends. Its proposals carry the term, so a proposal still in flight is not applied under another leader.

pub mod cleanup;
pub mod clock;
mod context;
pub mod tso;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{Id, JoinSet};

use crate::proposer::Proposer;
pub use context::Leader;

/// Delay before a task that returned or panicked is restarted within the same term.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// A task that runs while this node leads.
#[tonic::async_trait]
pub trait LeaderTask: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// Returns whether the task starts right at the election. Other tasks start once this node's wall clock has been
    /// checked for a forward jump (see [`clock`]), which is also when the node begins to accept writes.
    fn starts_at_election(&self) -> bool {
        false
    }

    /// Runs until it is cancelled at an await point. A task that returns or panics is restarted.
    async fn run(&self, leader: &Leader);
}

/// Starts and stops `tasks` as this node gains and loses leadership, until the Raft node is closed.
pub async fn run(proposer: Arc<Proposer>, tasks: Vec<Arc<dyn LeaderTask>>) {
    run_until(&proposer, &tasks, std::future::pending::<()>()).await;
}

/// Like [`run`], but also stops when `stop` completes. Returns its output, or `None` if the Raft node was closed first.
/// All tasks have stopped by then.
pub async fn run_until<T>(
    proposer: &Arc<Proposer>,
    tasks: &[Arc<dyn LeaderTask>],
    stop: impl Future<Output = T>,
) -> Option<T> {
    let mut running = RunningTasks::default();
    let result = tokio::select! {
        () = follow_leadership(proposer, tasks, &mut running) => None,
        result = stop => Some(result),
    };
    running.stop().await;
    result
}

async fn follow_leadership(proposer: &Arc<Proposer>, tasks: &[Arc<dyn LeaderTask>], running: &mut RunningTasks) {
    let mut leadership = proposer.raft().leadership();
    loop {
        let status = *leadership.borrow_and_update();
        if !status.is_self {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        }
        let leader = Leader::new(proposer.clone(), status.term);
        tracing::info!(term = leader.term(), "elected leader; starting tasks");
        for task in tasks {
            running.start(task.clone(), leader.clone(), Duration::ZERO);
        }
        loop {
            tokio::select! {
                changed = leadership.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let new = *leadership.borrow_and_update();
                    if !new.is_self || new.term != leader.term() {
                        tracing::info!(term = leader.term(), now = new.term, leader = new.leader, "leadership ended");
                        break;
                    }
                }
                () = running.restart_ended(&leader) => {}
            }
        }
        running.stop().await;
        leadership.mark_changed();
    }
}

#[derive(Default)]
struct RunningTasks {
    set: JoinSet<()>,
    tasks: HashMap<Id, Arc<dyn LeaderTask>>,
}

impl RunningTasks {
    fn start(&mut self, task: Arc<dyn LeaderTask>, leader: Leader, delay: Duration) {
        let body = task.clone();
        let handle = self.set.spawn(async move {
            tokio::time::sleep(delay).await;
            leader.raft().wait_for_served_version().await;
            if !body.starts_at_election() {
                leader.wait_clock_verified().await;
            }
            body.run(&leader).await;
        });
        self.tasks.insert(handle.id(), task);
    }

    /// Waits for one task to end and restarts it. Never returns while no task runs.
    async fn restart_ended(&mut self, leader: &Leader) {
        let Some(result) = self.set.join_next_with_id().await else {
            return std::future::pending().await;
        };
        let (id, outcome) = match result {
            Ok((id, ())) => (id, "returned"),
            Err(error) => (error.id(), "panicked"),
        };
        if let Some(task) = self.tasks.remove(&id) {
            tracing::error!(task = task.name(), term = leader.term(), outcome, "leader task ended; restarting");
            self.start(task, leader.clone(), RESTART_DELAY);
        }
    }

    async fn stop(&mut self) {
        self.set.shutdown().await;
        self.tasks.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use roost_state_machine::state::testing::alloc;
    use tokio::sync::mpsc;

    use super::clock::{GuardedClock, SystemClock};
    use super::*;
    use crate::testing::SoloRaftNode;

    struct Recorder(parking_lot::Mutex<Vec<String>>, AtomicU64);

    struct EndGuard<'a>(&'a Recorder, u64);

    impl Drop for EndGuard<'_> {
        fn drop(&mut self) {
            self.0.0.lock().push(format!("end {}", self.1));
        }
    }

    #[tonic::async_trait]
    impl LeaderTask for Recorder {
        fn name(&self) -> &'static str {
            "recorder"
        }

        async fn run(&self, leader: &Leader) {
            self.0.lock().push(format!("start {}", leader.term()));
            let _ended = EndGuard(self, leader.term());
            if self.1.fetch_add(1, Ordering::Relaxed) == 0 {
                panic!("the first run fails");
            }
            std::future::pending::<()>().await;
        }
    }

    fn unverified_clock() -> Arc<GuardedClock> {
        Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000))
    }

    /// Reports its start, and then the outcome of a proposal.
    struct ProposingTask {
        is_early: bool,
        steps: mpsc::UnboundedSender<(bool, &'static str)>,
    }

    #[tonic::async_trait]
    impl LeaderTask for ProposingTask {
        fn name(&self) -> &'static str {
            "proposing"
        }

        fn starts_at_election(&self) -> bool {
            self.is_early
        }

        async fn run(&self, leader: &Leader) {
            self.steps.send((self.is_early, "started")).unwrap();
            while leader.propose(alloc(1)).await.is_err() {
                tokio::task::yield_now().await;
            }
            self.steps.send((self.is_early, "proposed")).unwrap();
            std::future::pending::<()>().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn before_the_clock_has_settled_only_early_tasks_run_and_none_proposes() {
        let raft = SoloRaftNode::new();
        let clock = unverified_clock();
        let (sender, mut steps) = mpsc::unbounded_channel();
        let task = |is_early| Arc::new(ProposingTask { is_early, steps: sender.clone() }) as Arc<dyn LeaderTask>;
        raft.lead(1);
        let running = tokio::spawn(run(Proposer::new(raft, clock.clone()), vec![task(false), task(true)]));
        assert_eq!(steps.recv().await, Some((true, "started")));
        // Paused time passes only while all tasks wait.
        assert!(tokio::time::timeout(Duration::from_secs(60), steps.recv()).await.is_err());
        clock.mark_verified(1);
        let mut later = [steps.recv().await, steps.recv().await, steps.recv().await];
        later.sort_unstable();
        assert_eq!(later, [(false, "proposed"), (false, "started"), (true, "proposed")].map(Some));
        running.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn no_task_starts_below_the_served_apply_version() {
        let raft = SoloRaftNode::new();
        let (sender, mut steps) = mpsc::unbounded_channel();
        let task = Arc::new(ProposingTask { is_early: true, steps: sender });
        raft.has_served_version.send_replace(false);
        raft.lead(1);
        let running = tokio::spawn(run(Proposer::new(raft.clone(), unverified_clock()), vec![task]));
        assert!(tokio::time::timeout(Duration::from_secs(60), steps.recv()).await.is_err());
        raft.has_served_version.send_replace(true);
        assert_eq!(steps.recv().await, Some((true, "started")));
        running.abort();
    }

    #[tokio::test]
    async fn a_task_lives_as_long_as_its_term_and_survives_its_own_panic() {
        let raft = SoloRaftNode::new();
        let recorder = Arc::new(Recorder(parking_lot::Mutex::default(), AtomicU64::new(0)));
        let clock = unverified_clock();
        let running = tokio::spawn(run(Proposer::new(raft.clone(), clock.clone()), vec![recorder.clone()]));
        let lead = |term| {
            clock.mark_verified(term);
            raft.lead(term);
        };
        let wait_lines = async |count| {
            let timeout = Duration::from_secs(20);
            let written = async {
                while recorder.0.lock().len() < count {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(timeout, written).await.unwrap();
        };
        lead(4);
        wait_lines(3).await;
        raft.follow(5, Some(2));
        wait_lines(4).await;
        lead(6);
        wait_lines(5).await;
        lead(7);
        wait_lines(7).await;
        let log = recorder.0.lock().clone();
        let expected =
            ["start 4", "end 4", "start 4", "end 4", "start 6", "end 6", "start 7"].map(str::to_owned).to_vec();
        assert_eq!(log, expected);
        running.abort();
    }
}
