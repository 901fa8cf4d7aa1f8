//! Attempts that do not end on their node.

use super::*;
use crate::operator::queue::cancellation;

impl Solo {
    fn only_task(&self) -> store::Task {
        self.view(|view| view.tasks().tasks(0, 9)).remove(0)
    }

    fn last_failure(&self) -> Option<String> {
        self.view(|view| view.tasks().failures(0, 9)).pop().map(|failure| failure.reason)
    }

    async fn cancel(&self, id: i64) -> Reply {
        self.run(self.view(|view| Ok(cancellation(view, id).unwrap()))).await
    }
}

#[tokio::test]
async fn an_attempt_ends_at_its_time_limit() {
    let solo = solo().await;
    let working = solo.task_with(Compaction { task_timeout_ms: 20, ..Compaction::default() });
    let node = solo.node().await;
    node.slow.store(true, Ordering::Relaxed);
    solo.flush(5000, 2000);
    solo.until("a second attempt", |_| node.count("Compaction") > 1).await;
    assert!(solo.last_failure().unwrap().contains("compaction.task_timeout_ms"));
    node.slow.store(false, Ordering::Relaxed);
    solo.done(1).await;
    solo.until("nothing is left on the node", |_| node.left() == 0).await;
    working.abort();
}

#[tokio::test]
async fn a_cancelled_sort_is_deleted_on_its_node_and_begins_again() {
    let solo = solo().await;
    let working = solo.task();
    solo.flush(5000, 2000);
    let id = solo.only_task().id;
    assert_eq!(solo.cancel(id).await, Reply::Task(TaskReply::Gone), "no node has it");
    let node = solo.node().await;
    node.slow.store(true, Ordering::Relaxed);
    solo.until("the node has the task", |_| node.left() == 1).await;
    assert_eq!(solo.cancel(id).await, Reply::Task(TaskReply::Done));
    solo.until("a second attempt", |_| node.count("Compaction") == 2).await;
    assert_eq!((node.left(), solo.last_failure().unwrap().as_str()), (1, "cancelled by an operator"));
    node.slow.store(false, Ordering::Relaxed);
    solo.done(1).await;
    working.abort();
}

#[tokio::test]
async fn abandoned_attempts_are_deleted_when_their_node_answers_again() {
    let solo = solo().await;
    let working = solo.task();
    let node = solo.node().await;
    node.cut_off.store(true, Ordering::Relaxed);
    solo.flush(5000, 2000);
    solo.until("the node has two attempts", |_| node.left() > 1).await;
    node.cut_off.store(false, Ordering::Relaxed);
    solo.done(1).await;
    solo.until("nothing is left on the node", |_| node.left() == 0).await;
    working.abort();
}
