//! A tenant's changes of a schema: plain fields, TEXT, and BM25 functions with their backfill.

use std::rc::Rc;

use prost::Message;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::alter_collection_schema_request::action::Op;
use roost_state_machine::pb::milvus::alter_collection_schema_request::drop_request::Identifier;
use roost_state_machine::pb::milvus::alter_collection_schema_request::{self, AddRequest, DropRequest, FieldInfo};
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient as Milvus;
use roost_state_machine::pb::milvus::*;
use roost_state_machine::pb::schema::{DataType, FieldSchema, FunctionSchema, FunctionType};

use super::{Collection, Tenant, any_present, count_present};
use crate::history::{Object, Work};
use crate::plan::Action;
use crate::users::session::{Outcome, call, until};
use crate::users::write;

const FIELDS_MAX: usize = 4;
const TEXT: &str = "story";
const INPUT: &str = "title";
const OUTPUT: &str = "scores";

fn pairs(list: &[(&str, &str)]) -> Vec<KeyValuePair> {
    list.iter().map(|&(key, value)| KeyValuePair { key: key.into(), value: value.into() }).collect()
}

fn new_field(name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema { name: name.into(), data_type: data_type.into(), nullable: true, ..Default::default() }
}

impl Tenant {
    pub(super) async fn describe(&self, collection: &Collection) -> Outcome<DescribeCollectionResponse> {
        call!(
            self.catalog,
            Milvus::describe_collection,
            DescribeCollectionRequest { db_name: self.db(), collection_name: collection.name() }
        )
    }

    /// Returns the names of all fields.
    async fn look_at_fields(&self, collection: &Collection) -> Outcome<Vec<String>> {
        let known = Vec::from_iter(collection.fields.borrow().keys().copied());
        let objects = Vec::from_iter(known.iter().map(|id| (Object::Field(collection.number, *id), format!("f{id}"))));
        let mut names = Vec::new();
        let list = async {
            names.extend(
                self.describe(collection).await?.schema.unwrap_or_default().fields.into_iter().map(|it| it.name),
            );
            Ok(names.clone())
        };
        let found = self.find(&objects, list).await?;
        collection.fields.borrow_mut().extend(known.into_iter().zip(found));
        Ok(names)
    }

    pub(super) async fn add_field(self: &Rc<Self>, collection: &Rc<Collection>, action: Action) {
        match action {
            // It is refused unless all segments have Storage V3, which the operator decides.
            Action::AddText => drop(self.try_add(collection, &new_field(TEXT, DataType::Text)).await),
            Action::AddFunction => self.add_function(collection).await,
            _ if count_present(&collection.fields) >= FIELDS_MAX => {}
            _ => {
                let id = self.user.history.next_id();
                collection.fields.borrow_mut().insert(id, false);
                let field = new_field(&format!("f{id}"), DataType::Int64);
                let attempt = async || self.try_add(collection, &field).await;
                // After a restore, it waits for a flush and for the sorts.
                let goal = collection.goal("a field is added", Work::Task);
                self.change(goal, &[write(Object::Field(collection.number, id), Some(0))], attempt).await;
                if rand::random() && self.look_at_fields(collection).await.is_ok() {
                    let index = CreateIndexRequest {
                        db_name: self.db(),
                        collection_name: collection.name(),
                        field_name: field.name,
                        extra_params: pairs(&[("index_type", "INVERTED")]),
                        ..Default::default()
                    };
                    let _ = call!(self.catalog, Milvus::create_index, index);
                }
            }
        }
    }

    async fn try_add(&self, collection: &Collection, field: &FieldSchema) -> Outcome<()> {
        if self.look_at_fields(collection).await?.contains(&field.name) {
            return Ok(());
        }
        let schema = field.encode_to_vec();
        let outcome = call!(
            self.catalog,
            Milvus::add_collection_field,
            AddCollectionFieldRequest { db_name: self.db(), collection_name: collection.name(), schema }
        );
        if outcome.as_ref().is_err_and(|failure| failure.says("flush the collection")) {
            self.try_flush(collection).await?;
        }
        outcome.map(drop)
    }

    async fn add_function(self: &Rc<Self>, collection: &Rc<Collection>) {
        // `enable_match` makes tasks for statistics run beside the backfill.
        let type_params = pairs(&[("max_length", "99"), ("enable_analyzer", "true"), ("enable_match", "true")]);
        let input = FieldSchema { type_params, ..new_field(INPUT, DataType::VarChar) };
        let output = FieldSchema { nullable: false, ..new_field(OUTPUT, DataType::SparseFloatVector) };
        let extra_params = pairs(&[("index_type", "SPARSE_INVERTED_INDEX"), ("metric_type", "BM25")]);
        let function = FunctionSchema {
            name: "bm25".into(),
            r#type: FunctionType::Bm25.into(),
            input_field_names: vec![INPUT.into()],
            output_field_names: vec![OUTPUT.into()],
            ..Default::default()
        };
        let info = FieldInfo { field_schema: Some(output.encode_to_vec()), extra_params, ..Default::default() };
        let add =
            Op::AddRequest(AddRequest { field_infos: vec![info], func_schema: vec![function], ..Default::default() });
        let attempt = async || {
            self.try_add(collection, &input).await?;
            let has_it = self.look_at_fields(collection).await?.iter().any(|name| name == OUTPUT);
            if has_it { Ok(()) } else { self.alter_schema(collection, add.clone()).await }
        };
        self.change(collection.goal("a function is added", Work::Task), &[], attempt).await;
        self.aside(collection, "backfill", Tenant::await_backfill);
    }

    async fn await_backfill(self: &Rc<Self>, collection: &Rc<Collection>) {
        let attempt = async || {
            self.try_flush(collection).await?;
            let request = GetCollectionStatisticsRequest {
                db_name: self.db(),
                collection_name: collection.name(),
                ..Default::default()
            };
            let stats = call!(self.catalog, Milvus::get_collection_statistics, request)?.stats;
            let count = |kind: &str| stats.iter().find(|pair| pair.key == format!("schema_version_{kind}_segments"));
            until(count("consistent").map(|pair| &pair.value) == count("total").map(|pair| &pair.value), &stats)
        };
        self.change(collection.goal("it is backfilled", Work::Task), &[], attempt).await;
    }

    pub(super) async fn drop_field(&self, collection: &Collection) {
        let Some(id) = any_present(&collection.fields) else { return };
        let name = format!("f{id}");
        let attempt = async || {
            if !self.look_at_fields(collection).await?.contains(&name) {
                return Ok(());
            }
            let identifier = Some(Identifier::FieldName(name.clone()));
            self.alter_schema(collection, Op::DropRequest(DropRequest { identifier, ..Default::default() })).await
        };
        let changes = [write(Object::Field(collection.number, id), None)];
        self.change(collection.goal("a field is dropped", Work::Task), &changes, attempt).await;
    }

    async fn alter_schema(&self, collection: &Collection, op: Op) -> Outcome<()> {
        let action = Some(alter_collection_schema_request::Action { op: Some(op) });
        let request = AlterCollectionSchemaRequest {
            db_name: self.db(),
            collection_name: collection.name(),
            action,
            ..Default::default()
        };
        let outcome = call!(self.root, Milvus::alter_collection_schema, request);
        if outcome.as_ref().is_err_and(|failure| failure.says("flush the collection")) {
            self.try_flush(collection).await?;
        }
        outcome.map(drop)
    }
}
