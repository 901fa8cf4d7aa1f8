//! Estimates when tasks were created. Task records have no creation time, but ids only increase, so periodic samples of
//! the next id are enough to date them. Every node takes samples, so that a new leader has them too.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_cluster::leader::clock::GuardedClock;
use roost_cluster::raft_node::RaftNode;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::store;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Above this limit, every other sample is discarded. Some tasks then appear younger than they are.
const SAMPLES_MAX: usize = 4096;

/// All ids below `next_id` had been allocated by `at_ms`.
#[derive(Clone, Copy, Debug)]
struct Sample {
    next_id: i64,
    at_ms: u64,
}

/// The samples taken since the oldest task was created.
#[derive(Debug, Default)]
pub(crate) struct TaskAges(Mutex<VecDeque<Sample>>);

impl TaskAges {
    /// Returns when this node first saw the task.
    pub fn created_ms(&self, task: &store::Task, now_ms: u64) -> u64 {
        let samples = self.0.lock();
        let seen_ms = samples
            .get(samples.partition_point(|sample| sample.next_id <= task.id))
            .map_or(now_ms, |sample| sample.at_ms);
        // The task may predate this process, in which case its assignment time is the better estimate.
        if task.assigned_ms == 0 { seen_ms } else { seen_ms.min(task.assigned_ms) }
    }

    pub async fn run(self: Arc<Self>, raft: Arc<dyn RaftNode>, clock: Arc<GuardedClock>, shutdown: Shutdown) {
        let mut min_id = 0;
        loop {
            match self.poll(raft.as_ref(), min_id, clock.now_ms()) {
                Ok(oldest) => min_id = oldest,
                Err(error) => tracing::debug!(%error, "could not read the oldest task"),
            }
            if tokio::time::timeout(SAMPLE_INTERVAL, shutdown.requested()).await.is_ok() {
                return;
            }
        }
    }

    /// Takes a sample. Returns the lowest id of any current or future task, so that the next scan skips tombstones.
    fn poll(&self, raft: &dyn RaftNode, min_id: i64, at_ms: u64) -> io::Result<i64> {
        let view = raft.view()?;
        let next_id = view.next_id()?;
        let oldest = view.tasks().tasks(min_id.min(next_id).saturating_sub(1), 1)?.pop();
        let oldest = oldest.map_or(next_id, |task| task.id);
        self.record(Sample { next_id, at_ms }, oldest);
        Ok(oldest)
    }

    fn record(&self, sample: Sample, oldest: i64) {
        let mut samples = self.0.lock();
        if samples.back().is_none_or(|last| last.next_id < sample.next_id) {
            samples.push_back(sample);
        }
        while samples.front().is_some_and(|first| first.next_id <= oldest) {
            samples.pop_front();
        }
        if samples.len() > SAMPLES_MAX {
            *samples = samples.iter().step_by(2).copied().collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created_ms(ages: &TaskAges, id: i64, assigned_ms: u64) -> u64 {
        ages.created_ms(&store::Task { id, assigned_ms, ..Default::default() }, 99_999)
    }

    #[test]
    fn a_task_has_the_time_of_the_first_sample_above_its_id() {
        let ages = TaskAges::default();
        for (next_id, at_ms) in [(10, 1), (20, 2), (20, 3), (30, 4)] {
            ages.record(Sample { next_id, at_ms }, 10);
        }
        assert_eq!([10, 19, 20, 30].map(|id| created_ms(&ages, id, 0)), [2, 2, 4, 99_999]);
        assert_eq!([1, 7].map(|assigned_ms| created_ms(&ages, 20, assigned_ms)), [1, 4]);
    }

    #[test]
    fn a_task_that_never_ends_keeps_its_time_and_samples_are_bounded() {
        let ages = TaskAges::default();
        for second in 1..20_000 {
            ages.record(Sample { next_id: second * 10, at_ms: second as u64 }, 5);
        }
        assert_eq!((created_ms(&ages, 5, 0), created_ms(&ages, 199_985, 0)), (1, 19_999));
        assert!(ages.0.lock().len() <= SAMPLES_MAX);
        ages.record(Sample { next_id: 200_000, at_ms: 20_000 }, 200_000);
        assert!(ages.0.lock().is_empty());
    }
}
