//! Text indexes and JSON statistics of segments that are older than their field.

use prost::Message;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::schema::{DataType, FieldSchema};
use roost_core::pb::store::WorkKind;
use roost_core::state::{AddField, CollectionChange, FieldLimits};

use super::*;

impl Solo {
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
    let working = solo.work();
    solo.until("JSON", |solo| solo.kinds() == [WorkKind::Index, WorkKind::Json]).await;
    solo.add_field(DataType::VarChar).await;
    solo.until("texts", |solo| solo.kinds() == [WorkKind::Index, WorkKind::Json, WorkKind::Text]).await;
    working.abort();
}

#[tokio::test(start_paused = true)]
async fn json_statistics_can_be_turned_off() {
    let solo = solo().await;
    solo.add_field(DataType::Json).await;
    solo.add_sorted(&solo.collection, 5000..5001);
    assert_eq!(solo.kinds(), [WorkKind::Index, WorkKind::Json]);
    let working = solo.work_with(Compaction { json_shredding: false, ..Compaction::default() });
    solo.until("the task has ended without a node", |solo| solo.kinds() == [WorkKind::Index]).await;
    working.abort();
}
