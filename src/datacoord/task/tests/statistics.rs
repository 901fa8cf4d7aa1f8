//! Text indexes and JSON statistics of segments that are older than their field.

use prost::Message;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::schema::{DataType, FieldSchema};
use roost_core::pb::store::TaskKind;
use roost_core::state::task::FailAttempt;
use roost_core::state::{AddField, CollectionChange, FieldLimits};
use roost_raft::system::{self, SystemCommand};

use super::super::backlog::Backlog;
use super::*;

impl Solo {
    fn raise_version(&self, version: u32) {
        self.replica.write(|txn| {
            system::apply(&SystemCommand::RaiseApplyVersion { version }, txn).unwrap();
            Vec::new()
        });
    }

    /// Returns the lacking segments among the next two, after an event of the collection.
    fn look(&self, backlog: &mut Backlog) -> Vec<i64> {
        self.view(|view| backlog.add_collection(view, self.collection.id));
        self.view(|view| backlog.check(view, 2))
    }

    async fn add_field(&self, data_type: DataType) {
        let field = FieldSchema {
            name: data_type.as_str_name().into(),
            data_type: data_type.into(),
            nullable: true,
            type_params: vec![KeyValuePair { key: "enable_match".into(), value: "true".into() }],
            ..FieldSchema::default()
        };
        let add = AddField {
            database: String::new(),
            collection: self.collection.name.clone(),
            judged_id: self.collection.id,
            field: field.encode_to_vec(),
            ts: 9,
            limits: FieldLimits { max_fields: 64, max_vector_fields: 4 },
        };
        self.run(Command::Collection(CollectionChange::AddField(add))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn existing_segments_get_the_statistics_of_added_fields() {
    let solo = solo().await;
    solo.add_sorted(&solo.collection, 5000..5001);
    // No leader sees this field when it is added.
    solo.add_field(DataType::Json).await;
    solo.raise_version(9);
    let working = solo.task();
    // The clock is paused, so several looks pass at once.
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(solo.kinds(), [TaskKind::Index], "older members do not know the command");
    solo.raise_version(10);
    solo.until("JSON", |solo| solo.kinds() == [TaskKind::Index, TaskKind::Json]).await;
    solo.add_field(DataType::VarChar).await;
    solo.until("texts", |solo| solo.kinds() == [TaskKind::Index, TaskKind::Json, TaskKind::Text]).await;
    working.abort();
}

#[tokio::test(start_paused = true)]
async fn json_statistics_can_be_turned_off() {
    let solo = solo().await;
    solo.add_field(DataType::Json).await;
    solo.add_sorted(&solo.collection, 5000..5001);
    assert_eq!(solo.kinds(), [TaskKind::Index, TaskKind::Json]);
    let compaction = Compaction { json_shredding: false, ..Compaction::default() };
    let live = LiveConfig::new(Config { compaction, ..config() });
    let working = solo.task_by(live.clone());
    solo.until("the task has ended without a node", |solo| solo.kinds() == [TaskKind::Index]).await;
    solo.raise_version(10);
    live.replace(config());
    solo.until("it is queued again", |solo| solo.kinds() == [TaskKind::Index, TaskKind::Json]).await;
    working.abort();
}

#[tokio::test]
async fn segments_are_checked_in_portions_and_once_for_each_schema() {
    let solo = solo().await;
    solo.add_sorted(&solo.collection, 5000..5003);
    solo.add_field(DataType::Json).await;
    let mut backlog = Backlog::new(true);
    for expected in [&[5000, 5001][..], &[5002], &[]] {
        assert_eq!(solo.look(&mut backlog), expected);
    }
    solo.add_field(DataType::VarChar).await;
    assert_eq!(solo.look(&mut backlog), [5000, 5001]);
}

#[tokio::test]
async fn only_failed_segments_are_checked_again() {
    let solo = solo().await;
    solo.add_sorted(&solo.collection, 5000..5002);
    solo.add_field(DataType::Json).await;
    let mut backlog = Backlog::new(true);
    assert_eq!(solo.look(&mut backlog), [5000, 5001]);
    solo.run(Command::Task(TaskCommand::Statistics { segments: vec![5001] })).await;
    let id = solo.view(|view| view.tasks().tasks(0, 100)).pop().unwrap().id;
    let _node = solo.node().await;
    let attempt = solo.assign_without_call(id).await;
    let failed = FailAttempt { id, attempt, reason: "no memory".into(), is_final: true };
    solo.run(Command::Task(TaskCommand::FailAttempt(failed))).await;
    solo.view(|view| backlog.add_failed(view));
    assert_eq!(solo.look(&mut backlog), [5001]);
}
