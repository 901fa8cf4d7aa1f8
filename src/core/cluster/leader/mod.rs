//! Tasks that only the leader runs. Each task runs during one term that this node leads, and is cancelled when the term
//! ends. Its proposals name the term, so a proposal still in flight is not executed under another leader.

pub mod cleanup;
pub mod clock;
mod context;
pub mod tso;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{Id, JoinSet};

use crate::cluster::proposer::Proposer;
pub use context::Leader;

/// Pause before a task that ended or panicked is restarted within the same term.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// A task that runs while this node leads.
#[tonic::async_trait]
pub trait LeaderTask: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// Whether the task starts at the election. All others start when this node's clock has settled, which is also
    /// when calls begin to change the state.
    fn starts_at_election(&self) -> bool {
        false
    }

    /// Runs until it is cancelled at an await point. A task that returns or panics is restarted.
    async fn run(&self, leader: &Leader);
}

/// Starts and stops `tasks` with this node's leadership, until the replica is closed.
pub async fn run(proposer: Arc<Proposer>, tasks: Vec<Arc<dyn LeaderTask>>) {
    run_until(&proposer, &tasks, std::future::pending::<()>()).await;
}

/// Like [`run`], but also until `end` is ready. All tasks have stopped on return. `None`: the replica was closed.
pub async fn run_until<T>(
    proposer: &Arc<Proposer>,
    tasks: &[Arc<dyn LeaderTask>],
    end: impl Future<Output = T>,
) -> Option<T> {
    let mut running = Running::default();
    let ended = tokio::select! {
        () = follow_leadership(proposer, tasks, &mut running) => None,
        ended = end => Some(ended),
    };
    running.stop().await;
    ended
}

async fn follow_leadership(proposer: &Arc<Proposer>, tasks: &[Arc<dyn LeaderTask>], running: &mut Running) {
    let mut leadership = proposer.replica().leadership();
    loop {
        let seen = *leadership.borrow_and_update();
        if !seen.is_self {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        }
        let leader = Leader::new(proposer.clone(), seen.term);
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
                    let now = *leadership.borrow_and_update();
                    if !now.is_self || now.term != leader.term() {
                        tracing::info!(term = leader.term(), now = now.term, leader = now.leader, "leadership ended");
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
struct Running {
    set: JoinSet<()>,
    tasks: HashMap<Id, Arc<dyn LeaderTask>>,
}

impl Running {
    fn start(&mut self, task: Arc<dyn LeaderTask>, leader: Leader, delay: Duration) {
        let body = task.clone();
        let handle = self.set.spawn(async move {
            tokio::time::sleep(delay).await;
            if !body.starts_at_election() {
                leader.clock_settled().await;
            }
            body.run(&leader).await;
        });
        self.tasks.insert(handle.id(), task);
    }

    /// Waits for one task to end and restarts it. Never returns while no task runs.
    async fn restart_ended(&mut self, leader: &Leader) {
        let Some(ended) = self.set.join_next_with_id().await else {
            return std::future::pending().await;
        };
        let (id, outcome) = match ended {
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

    use tokio::sync::mpsc;

    use super::clock::{GuardedClock, SystemClock};
    use super::*;
    use crate::state::testing::alloc;
    use crate::testing::SoloReplica;

    struct Recorder(parking_lot::Mutex<Vec<String>>, AtomicU64);

    struct Ended<'a>(&'a Recorder, u64);

    impl Drop for Ended<'_> {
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
            let _ended = Ended(self, leader.term());
            if self.1.fetch_add(1, Ordering::Relaxed) == 0 {
                panic!("the first run fails");
            }
            std::future::pending::<()>().await;
        }
    }

    fn unsettled_clock() -> Arc<GuardedClock> {
        Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000))
    }

    /// Reports its start, and then the outcome of a proposal.
    struct Proposing {
        is_early: bool,
        steps: mpsc::UnboundedSender<(bool, &'static str)>,
    }

    #[tonic::async_trait]
    impl LeaderTask for Proposing {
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
        let replica = SoloReplica::new();
        let clock = unsettled_clock();
        let (sender, mut steps) = mpsc::unbounded_channel();
        let task = |is_early| Arc::new(Proposing { is_early, steps: sender.clone() }) as Arc<dyn LeaderTask>;
        replica.lead(1);
        let running = tokio::spawn(run(Proposer::new(replica, clock.clone()), vec![task(false), task(true)]));
        assert_eq!(steps.recv().await, Some((true, "started")));
        // Paused time passes only while all tasks wait.
        assert!(tokio::time::timeout(Duration::from_secs(60), steps.recv()).await.is_err());
        clock.settled_for(1);
        let mut later = [steps.recv().await, steps.recv().await, steps.recv().await];
        later.sort_unstable();
        assert_eq!(later, [(false, "proposed"), (false, "started"), (true, "proposed")].map(Some));
        running.abort();
    }

    #[tokio::test]
    async fn a_task_lives_as_long_as_its_term_and_survives_its_own_panic() {
        let replica = SoloReplica::new();
        let recorder = Arc::new(Recorder(parking_lot::Mutex::default(), AtomicU64::new(0)));
        let clock = unsettled_clock();
        let running = tokio::spawn(run(Proposer::new(replica.clone(), clock.clone()), vec![recorder.clone()]));
        let lead = |term| {
            clock.settled_for(term);
            replica.lead(term);
        };
        let lines = async |count| {
            let within = Duration::from_secs(20);
            let written = async {
                while recorder.0.lock().len() < count {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(within, written).await.unwrap();
        };
        lead(4);
        lines(3).await;
        replica.follow(5, Some(2));
        lines(4).await;
        lead(6);
        lines(5).await;
        lead(7);
        lines(7).await;
        let log = recorder.0.lock().clone();
        let expected =
            ["start 4", "end 4", "start 4", "end 4", "start 6", "end 6", "start 7"].map(str::to_owned).to_vec();
        assert_eq!(log, expected);
        running.abort();
    }
}
