//! Tests of attempts that hang on their data node.

use super::*;
use crate::operator::queue::cancel_command;

impl Fixture {
    fn only_task(&self) -> store::Task {
        self.view(|view| view.tasks().tasks(0, 9)).remove(0)
    }

    fn last_failure(&self) -> Option<String> {
        self.view(|view| view.tasks().failures(0, 9)).pop().map(|failure| failure.reason)
    }

    async fn cancel(&self, id: i64) -> Reply {
        self.run(self.view(|view| Ok(Command::from(cancel_command(view, id).unwrap())))).await
    }
}

#[tokio::test]
async fn an_attempt_ends_at_its_time_limit() {
    let fixture = setup().await;
    let handle = fixture.spawn_with(CompactionConfig { task_timeout_ms: 20, ..CompactionConfig::default() });
    let node = fixture.add_node().await;
    node.stalled.store(true, Ordering::Relaxed);
    fixture.flush(5000, 2000);
    fixture.wait_until("a second attempt", |_| node.count("Compaction") > 1).await;
    assert!(fixture.last_failure().unwrap().contains("compaction.task_timeout_ms"));
    node.stalled.store(false, Ordering::Relaxed);
    fixture.wait_indexed(1).await;
    fixture.wait_until("nothing is left on the node", |_| node.task_count() == 0).await;
    handle.abort();
}

#[tokio::test]
async fn a_cancelled_sort_is_deleted_on_its_node_and_begins_again() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    fixture.flush(5000, 2000);
    let id = fixture.only_task().id;
    assert_eq!(fixture.cancel(id).await, Reply::Task(TaskReply::Gone), "no node has it");
    let node = fixture.add_node().await;
    node.stalled.store(true, Ordering::Relaxed);
    fixture.wait_until("the node has the task", |_| node.task_count() == 1).await;
    assert_eq!(fixture.cancel(id).await, Reply::Task(TaskReply::Done));
    fixture.wait_until("a second attempt", |_| node.count("Compaction") == 2).await;
    assert_eq!((node.task_count(), fixture.last_failure().unwrap().as_str()), (1, "cancelled by an operator"));
    node.stalled.store(false, Ordering::Relaxed);
    fixture.wait_indexed(1).await;
    handle.abort();
}

#[tokio::test]
async fn abandoned_attempts_are_deleted_when_their_node_answers_again() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    node.partitioned.store(true, Ordering::Relaxed);
    fixture.flush(5000, 2000);
    fixture.wait_until("the node has two attempts", |_| node.task_count() > 1).await;
    node.partitioned.store(false, Ordering::Relaxed);
    fixture.wait_indexed(1).await;
    fixture.wait_until("nothing is left on the node", |_| node.task_count() == 0).await;
    handle.abort();
}
