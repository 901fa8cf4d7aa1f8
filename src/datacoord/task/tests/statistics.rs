//! Text indexes and JSON statistics of segments that are older than their field.

use prost::Message;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::pb::store::TaskKind;
use roost_state_machine::state::data::task::FailAttempt;
use roost_state_machine::state::data::task::QueueStatistics;
use roost_state_machine::state::{AddField, CollectionChange, FieldLimits};

use super::super::backlog::StatsBacklog;
use super::*;

impl Fixture {
    /// Notifies the backlog of a collection change, checks the next two segments, and returns those that need a task.
    fn check_next(&self, backlog: &mut StatsBacklog) -> Vec<i64> {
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
            expected_id: self.collection.id,
            field: field.encode_to_vec(),
            ts: 9,
            limits: FieldLimits { max_fields: 64, max_vector_fields: 4 },
        };
        self.run(Command::Collection(CollectionChange::AddField(add))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn existing_segments_get_the_statistics_of_added_fields() {
    let fixture = setup().await;
    fixture.add_sorted(&fixture.collection, 5000..5001);
    // No leader sees this field when it is added.
    fixture.add_field(DataType::Json).await;
    let handle = fixture.spawn_leader();
    fixture.wait_until("JSON", |fixture| fixture.kinds() == [TaskKind::Index, TaskKind::Json]).await;
    fixture.add_field(DataType::VarChar).await;
    fixture.wait_until("texts", |fixture| fixture.kinds() == [TaskKind::Index, TaskKind::Json, TaskKind::Text]).await;
    handle.abort();
}

#[tokio::test(start_paused = true)]
async fn json_statistics_can_be_turned_off() {
    let fixture = setup().await;
    fixture.add_field(DataType::Json).await;
    fixture.add_sorted(&fixture.collection, 5000..5001);
    assert_eq!(fixture.kinds(), [TaskKind::Index, TaskKind::Json]);
    let compaction = CompactionConfig { json_shredding: false, ..CompactionConfig::default() };
    let live = LiveConfig::new(Config { compaction, ..config() });
    let handle = fixture.spawn_with_config(live.clone());
    fixture.wait_until("the task has ended without a node", |fixture| fixture.kinds() == [TaskKind::Index]).await;
    live.replace(config());
    fixture.wait_until("it is queued again", |fixture| fixture.kinds() == [TaskKind::Index, TaskKind::Json]).await;
    handle.abort();
}

#[tokio::test]
async fn segments_are_checked_in_batches_and_once_for_each_schema() {
    let fixture = setup().await;
    fixture.add_sorted(&fixture.collection, 5000..5003);
    fixture.add_field(DataType::Json).await;
    let mut backlog = StatsBacklog::new(true);
    for expected in [&[5000, 5001][..], &[5002], &[]] {
        assert_eq!(fixture.check_next(&mut backlog), expected);
    }
    fixture.add_field(DataType::VarChar).await;
    assert_eq!(fixture.check_next(&mut backlog), [5000, 5001]);
}

#[tokio::test]
async fn only_failed_segments_are_checked_again() {
    let fixture = setup().await;
    fixture.add_sorted(&fixture.collection, 5000..5002);
    fixture.add_field(DataType::Json).await;
    let mut backlog = StatsBacklog::new(true);
    assert_eq!(fixture.check_next(&mut backlog), [5000, 5001]);
    fixture.run(Command::Task(TaskCommand::Statistics(QueueStatistics { segments: vec![5001] }))).await;
    let id = fixture.view(|view| view.tasks().tasks(0, 100)).pop().unwrap().id;
    let _node = fixture.add_node().await;
    let attempt = fixture.assign_without_call(id).await;
    let failed = FailAttempt { id, attempt, reason: "no memory".into(), is_final: true };
    fixture.run(Command::Task(TaskCommand::FailAttempt(failed))).await;
    fixture.view(|view| backlog.add_failed(view));
    assert_eq!(fixture.check_next(&mut backlog), [5001]);
}
