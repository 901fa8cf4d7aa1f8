//! The step of the model that adds a field, indexes it and drops it, while the collection stays loaded.

use prost::Message;
use roost::pb::common::{IndexState, KeyValuePair};
use roost::pb::milvus::alter_collection_schema_request::action::Op;
use roost::pb::milvus::alter_collection_schema_request::drop_request::Identifier;
use roost::pb::milvus::alter_collection_schema_request::{Action, AddRequest, DropRequest, FieldInfo};
use roost::pb::milvus::{
    AlterCollectionSchemaRequest, CreateIndexRequest, DescribeCollectionRequest, DescribeIndexRequest, IndexDescription,
};
use roost::pb::schema::{DataType, FieldSchema};

use super::super::TIMEOUT;
use super::super::leader::call;
use super::super::life::NAME;
use super::{MANY_ROWS, Model, SHORT_STEPS};
use crate::support::eventually;

const FIELD: &str = "passing";

impl Model {
    pub(super) async fn add_and_drop_field(&mut self) {
        self.upgrade_nodes().await;
        let first_id = self.add_field().await;
        let extra_params = vec![KeyValuePair { key: "index_type".into(), value: "INVERTED".into() }];
        let collection_name = NAME.to_owned();
        let field_name = FIELD.to_owned();
        let request = CreateIndexRequest { collection_name, field_name, extra_params, ..Default::default() };
        call!(self.env, milvus.create_index(request));
        let keys = self.new_keys(MANY_ROWS, self.default_partition);
        self.env.insert(keys, self.default_partition).await;
        self.flush().await;
        eventually("the field is indexed", TIMEOUT, async || {
            let is_built = |index: &IndexDescription| index.state() == IndexState::Finished;
            self.indexes().await.iter().all(is_built).then_some(())
        })
        .await;
        self.interleave(&SHORT_STEPS).await;
        // The drop overlaps with growing segments and with the tasks that this flush triggers.
        self.flush().await;
        self.write().await;
        self.drop_field().await;
        assert!(self.indexes().await.iter().all(|index| index.field_name != FIELD));
        assert!(self.add_field().await > first_id, "an id was used again");
        self.drop_field().await;
    }

    /// Returns the field's id.
    async fn add_field(&mut self) -> i64 {
        let data_type = DataType::Int64.into();
        let field = FieldSchema { name: FIELD.into(), data_type, nullable: true, ..Default::default() };
        let info = FieldInfo { field_schema: Some(field.encode_to_vec()), ..Default::default() };
        self.alter_schema(Op::AddRequest(AddRequest { field_infos: vec![info], ..Default::default() })).await;
        let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
        let schema = call!(self.env, milvus.describe_collection(request)).schema.unwrap();
        schema.fields.iter().find(|field| field.name == FIELD).unwrap().field_id
    }

    async fn drop_field(&mut self) {
        let identifier = Some(Identifier::FieldName(FIELD.into()));
        self.alter_schema(Op::DropRequest(DropRequest { identifier, ..Default::default() })).await;
    }

    async fn alter_schema(&mut self, op: Op) {
        let action = Some(Action { op: Some(op) });
        let request = AlterCollectionSchemaRequest { collection_name: NAME.into(), action, ..Default::default() };
        call!(self.env, milvus.alter_collection_schema(request));
    }

    async fn indexes(&mut self) -> Vec<IndexDescription> {
        let request = DescribeIndexRequest { collection_name: NAME.into(), ..Default::default() };
        call!(self.env, milvus.describe_index(request)).index_descriptions
    }
}
