//! Tests of which indexes and statistics a segment gets for its fields.

use super::super::threshold::IndexCandidate;
use super::*;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::state::Rules;
use crate::state::data::task;
use crate::state::data::task::StartIndex;

const ADDED_FIELD_ID: i64 = 102;

fn field(data_type: DataType, key: &str, value: &str) -> FieldSchema {
    FieldSchema {
        field_id: ADDED_FIELD_ID,
        name: "added".into(),
        data_type: data_type.into(),
        element_type: DataType::FloatVector.into(),
        nullable: data_type != DataType::ArrayOfVector,
        type_params: vec![KeyValuePair { key: key.into(), value: value.into() }],
        ..FieldSchema::default()
    }
}

impl World {
    /// Returns a world whose only segment is older than a vector field with an index, and the id of that index.
    fn with_added_vectors(apply_version: u32) -> (World, i64) {
        let mut world = World { apply_version, ..World::default() };
        let collection = world.new_collection();
        world.add_sorted(5000, &collection, TS);
        let add = AddField {
            database: String::new(),
            collection: collection.name.clone(),
            expected_id: collection.id,
            field: field(DataType::FloatVector, "dim", "8").encode_to_vec(),
            ts: TS + 20,
            limits: FieldLimits { max_fields: 64, max_vector_fields: 4 },
        };
        world.run(Command::Collection(CollectionChange::AddField(add)));
        let created =
            world.run(Command::Index(IndexCommand::Create(index_command(collection.id, ADDED_FIELD_ID, "added"))));
        let Reply::Index(IndexReply::Created { index_id, .. }) = created else { panic!("{created:?}") };
        world.task_command(TaskCommand::Start(StartIndex { collection_id: collection.id, index_id }));
        (world, index_id)
    }

    fn index_state(&self, index_id: i64) -> IndexState {
        self.view().tasks().index(5000, index_id).unwrap().unwrap().state()
    }
}

#[test]
fn a_segment_without_an_added_vector_field_gets_no_build() {
    let (world, index_id) = World::with_added_vectors(10);
    assert_eq!(world.all_tasks(), []);
    assert_eq!(world.index_state(index_id), IndexState::Finished);
}

#[test]
fn an_empty_build_queued_by_an_older_version_is_skipped() {
    let (mut world, index_id) = World::with_added_vectors(9);
    let build = world.all_tasks().remove(0).id;
    assert_eq!(world.assign_task(build), TaskReply::Assigned { attempt: 1 });
    world.apply_version = 10;
    assert_eq!(world.assign_task(build), TaskReply::Done);
    assert_eq!(world.all_tasks(), []);
    assert_eq!(world.index_state(index_id), IndexState::Finished);
}

/// Whether a segment with this one binlog for the field gets an index.
fn is_built(field: FieldSchema, metric: &str, log: Binlog) -> bool {
    let segment = store::Segment { rows: log.entries_num, ..store::Segment::default() };
    let group =
        FieldBinlog { field_id: 2, child_fields: vec![ADDED_FIELD_ID], binlogs: vec![log], format: String::new() };
    let files = store::SegmentFiles { binlogs: vec![group], ..store::SegmentFiles::default() };
    let schema = CollectionSchema { fields: vec![field], ..CollectionSchema::default() };
    let index_params = vec![store::Property { key: "metric_type".into(), value: metric.into() }];
    let index = store::Index { field_id: ADDED_FIELD_ID, index_params, ..store::Index::default() };
    IndexCandidate { segment: &segment, files: &files, schema: &schema, index: &index }
        .is_worth_building(Rules::at(10), 1024)
}

#[test]
fn vectors_are_counted_and_not_rows() {
    for (rows, vectors, metric, expected) in [
        (1000, 500_000, "L2", true),
        (10, 1024, "L2", true),
        (2000, 1023, "L2", false),
        (1000, 500_000, "MAX_SIM_COSINE", false),
        (1024, 1024, "max_sim", true),
    ] {
        let log = Binlog { entries_num: rows, memory_size: rows * 4 + vectors * 32, ..Binlog::default() };
        assert_eq!(is_built(field(DataType::ArrayOfVector, "dim", "8"), metric, log), expected, "{rows} {vectors}");
    }
    for (nulls, expected) in [(976, true), (977, false)] {
        let log =
            Binlog { entries_num: 2000, field_null_counts: [(ADDED_FIELD_ID, nulls)].into(), ..Binlog::default() };
        assert_eq!(is_built(field(DataType::FloatVector, "dim", "8"), "L2", log), expected, "{nulls}");
    }
}

#[test]
fn texts_are_indexed_if_a_data_node_would_do_so() {
    for (data_type, value, expected) in [
        (DataType::VarChar, "true", vec![TaskKind::Text]),
        (DataType::VarChar, "1", vec![TaskKind::Text]),
        (DataType::VarChar, "false", vec![]),
        (DataType::Json, "true", vec![TaskKind::Json]),
    ] {
        let schema = CollectionSchema { fields: vec![field(data_type, "enable_match", value)], ..Default::default() };
        assert_eq!(task::missing_statistics(&schema, &store::SegmentFiles::default()), expected, "{value}");
    }
}
