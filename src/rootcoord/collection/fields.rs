//! Adds and alters fields and functions of collections. The state machine validates each change again with the current
//! schema. It rejects a change that was validated against another collection of the same name.

use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::change_barrier::BarrierScope;
use roost_cluster::lookup::require_collection;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema::{self, RequestOrigin};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{KeyValuePair, SegmentLevel, SegmentState};
use roost_state_machine::pb::milvus::{
    AddCollectionFieldRequest, AddCollectionFunctionRequest, AlterCollectionFieldRequest,
    AlterCollectionFunctionRequest, DropCollectionFunctionRequest,
};
use roost_state_machine::pb::schema::{DataType, FunctionSchema};
use roost_state_machine::state::{
    AddField, AlterField, ChangeFunction, FieldLimits, FunctionChange, ParamLimits, View, check_next_id_unused,
};

use crate::catalog::Catalog;

/// Skips the check of the expected collection id.
const ANY_COLLECTION_ID: i64 = 0;

/// Data nodes cannot rewrite a V2 segment once its collection has a TEXT field.
fn check_only_v3(view: &View<'_>, collection_id: i64) -> Result<(), CallError> {
    let mut old = view.segments().by_collection(collection_id, None)?;
    old.retain(|row| !row.is_v3() && row.state() != SegmentState::Dropped && row.level() != SegmentLevel::L0);
    if old.is_empty() {
        return Ok(());
    }
    let advice = "flush the collection, and wait until they are rewritten";
    Err(Rejection::invalid(format!("TEXT field requires StorageV3, but {} segments are older: {advice}", old.len()))
        .into())
}

impl Catalog {
    /// Must run on the leader. Adds a nullable field.
    pub async fn add_collection_field(
        &self,
        request: &CallContext<AddCollectionFieldRequest>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        self.add_field(&request.call, request.database(&message.db_name), &message.collection_name, &message.schema)
            .await
    }

    /// `field` is an encoded `FieldSchema`.
    pub(super) async fn add_field(
        &self,
        call: &Call,
        database: &str,
        collection: &str,
        field: &[u8],
    ) -> Result<(), CallError> {
        let (row, schema) = self.read_schema(call, database, collection).await?;
        let limits = &self.schema_limits()?;
        let field = match schema::prepare_new_field(field, &row, &schema, limits) {
            Ok(field) => field,
            Err(error) => return self.unless_committed(call, Err(error.into())).await,
        };
        if let Err(error) = self.check_analyzers(call, std::slice::from_ref(&field)).await {
            return self.unless_committed(call, Err(error)).await;
        }
        if field.data_type() == DataType::Text {
            let check = move |view: &View<'_>| check_only_v3(view, row.id);
            self.unless_committed(call, self.metastore.list(call, check).await).await?;
        }
        self.check_next_field_id(call, database, collection).await?;
        let command = AddField {
            database: database.to_owned(),
            collection: collection.to_owned(),
            expected_id: row.id,
            field: field.encode_to_vec(),
            ts: self.metastore.timestamp(call).await?,
            limits: FieldLimits::from(limits),
        };
        self.metastore.propose(call, command).await.map(drop)
    }

    /// Checks that no segment has a column with the next field id, as can happen after a restore. A missing collection
    /// passes, because the command itself reports that.
    pub(super) async fn check_next_field_id(&self, call: &Call, database: &str, name: &str) -> Result<(), CallError> {
        let database = database.to_owned();
        let name = name.to_owned();
        let check = move |view: &View<'_>| match require_collection(view, &database, &name) {
            Ok(row) => Ok(check_next_id_unused(view, &row)??),
            Err(_) => Ok(()),
        };
        self.unless_committed(call, self.metastore.list(call, check).await).await
    }

    /// Must run on the leader. Sets or deletes parameters of a field, or changes its description.
    pub async fn alter_collection_field(
        &self,
        request: &CallContext<AlterCollectionFieldRequest>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        schema::check_alter_field_size(message)?;
        let pair = |pair: &KeyValuePair| (pair.key.clone(), pair.value.clone());
        let command = AlterField {
            database: request.database(&message.db_name).to_owned(),
            collection: message.collection_name.clone(),
            field: message.field_name.clone(),
            set: message.properties.iter().map(pair).collect(),
            delete: message.delete_keys.clone(),
            ts: self.metastore.timestamp(&request.call).await?,
            limits: ParamLimits::from(&self.metastore.config().limits),
        };
        if command.changes_analyzer() {
            self.unless_committed(&request.call, self.check_altered_analyzer(&request.call, &command).await).await?;
        }
        self.metastore.propose(&request.call, command).await.map(drop)
    }

    /// Validates the field's new analyzer. Skipped with Milvus 2.6 nodes, where the command itself is rejected.
    async fn check_altered_analyzer(&self, call: &Call, change: &AlterField) -> Result<(), CallError> {
        if !self.dialect()?.is_v3() {
            return Ok(());
        }
        let (_, schema) = self.read_schema(call, &change.database, &change.collection).await?;
        let field = schema::check_altered_analyzer(change, &schema)?;
        self.check_analyzers(call, std::slice::from_ref(&field)).await
    }

    /// Rejects the RPC under Milvus 3.0, which adds or drops a function only together with its output field.
    async fn check_function_rpc_allowed(&self, call: &Call, is_add: bool) -> Result<(), CallError> {
        if !self.dialect()?.is_v3() {
            return Ok(());
        }
        self.unless_committed(call, Err(schema::retired_function_rpc_error(is_add).into())).await
    }

    /// Must run on the leader.
    pub async fn add_collection_function(
        &self,
        request: &CallContext<AddCollectionFunctionRequest>,
        origin: RequestOrigin,
    ) -> Result<(), CallError> {
        self.check_function_rpc_allowed(&request.call, true).await?;
        let AddCollectionFunctionRequest { db_name, collection_name, function_schema, .. } = &request.message;
        let database = request.database(db_name);
        self.set_function(&request.call, database, collection_name, None, function_schema.as_ref(), origin).await
    }

    /// Must run on the leader.
    pub async fn alter_collection_function(
        &self,
        request: &CallContext<AlterCollectionFunctionRequest>,
        origin: RequestOrigin,
    ) -> Result<(), CallError> {
        let AlterCollectionFunctionRequest { db_name, collection_name, function_name, function_schema, .. } =
            &request.message;
        let database = request.database(db_name);
        let name = Some(function_name.as_str());
        self.set_function(&request.call, database, collection_name, name, function_schema.as_ref(), origin).await
    }

    /// Must run on the leader. Dropping a missing function is a success. Its output fields remain as ordinary fields.
    pub async fn drop_collection_function(
        &self,
        request: &CallContext<DropCollectionFunctionRequest>,
    ) -> Result<(), CallError> {
        self.check_function_rpc_allowed(&request.call, false).await?;
        let DropCollectionFunctionRequest { db_name, collection_name, function_name, .. } = &request.message;
        let database = request.database(db_name);
        let (row, schema) = self.read_schema(&request.call, database, collection_name).await?;
        if !schema.functions.iter().any(|f| f.name == *function_name) {
            // An earlier attempt of this call may have dropped the function.
            return self.metastore.wait_until_usable(&request.call, &BarrierScope::Collection(row.id)).await;
        }
        let change = FunctionChange::Drop(function_name.clone());
        self.change_function(&request.call, database, collection_name, ANY_COLLECTION_ID, change).await
    }

    /// `replaced` is the name of the function to alter, or `None` for a new one.
    async fn set_function(
        &self,
        call: &Call,
        database: &str,
        collection: &str,
        replaced: Option<&str>,
        function: Option<&FunctionSchema>,
        origin: RequestOrigin,
    ) -> Result<(), CallError> {
        let function = schema::check_function_request(replaced, function)?;
        let (row, schema) = self.read_schema(call, database, collection).await?;
        let result = schema::check_function_change(&schema, replaced, function, origin, self.dialect()?);
        self.unless_committed(call, result.map_err(CallError::from)).await?;
        let change = match replaced {
            Some(_) => FunctionChange::Alter(function.encode_to_vec()),
            None => FunctionChange::Add(function.encode_to_vec()),
        };
        self.change_function(call, database, collection, row.id, change).await
    }

    async fn change_function(
        &self,
        call: &Call,
        database: &str,
        collection: &str,
        expected_id: i64,
        change: FunctionChange,
    ) -> Result<(), CallError> {
        let database = database.to_owned();
        let collection = collection.to_owned();
        let ts = self.metastore.timestamp(call).await?;
        let command = ChangeFunction { database, collection, expected_id, change, ts };
        self.metastore.propose(call, command).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use roost_cluster::call::RequestId;
    use roost_cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_cluster::leader::tso::{PeerClocks, TsoAllocator, WindowExtender};
    use roost_cluster::metastore::Metastore;
    use roost_cluster::peers::Peers;
    use roost_cluster::proposer::Proposer;
    use roost_cluster::testing::SoloRaftNode;
    use roost_state_machine::pb::milvus::CreateCollectionRequest;
    use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionType};
    use tonic::Request;

    use super::*;
    use crate::cache::MetadataCache;

    /// Creates the catalog of a leader. Must be called within a tokio runtime.
    fn catalog() -> Arc<Catalog> {
        let raft = SoloRaftNode::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.mark_verified(1);
        raft.lead(1);
        let oracle = TsoAllocator::new(raft.clone(), clock.clone(), 3000);
        let proposer = Proposer::new(raft.clone(), clock);
        let clocks = Arc::new(PeerClocks::new(raft.clone(), Arc::new(Peers::new(None))));
        let extender = WindowExtender::new(oracle.clone(), clocks);
        tokio::spawn(roost_cluster::leader::run(proposer.clone(), vec![Arc::new(extender)]));
        let cache = MetadataCache::new(raft.clone(), &roost_config::CacheConfig::default());
        Catalog::new(Metastore::new(raft, proposer, oracle, Default::default()), cache, &"by-dev".into())
    }

    fn with_context<T>(sequence: u64, message: T) -> CallContext<T> {
        let mut message = Request::new(message);
        message.extensions_mut().insert(Call {
            request: Some(RequestId { node: 9, boot: 1, sequence, acked_below: 0 }),
            principal: String::new(),
            source: "test".into(),
            deadline: Instant::now() + Duration::from_secs(20),
        });
        CallContext::from_request(message).unwrap()
    }

    fn field(name: &str, data_type: DataType, params: &[(&str, &str)]) -> FieldSchema {
        let pair = |(key, value): &(&str, &str)| KeyValuePair { key: (*key).into(), value: (*value).into() };
        let type_params = params.iter().map(pair).collect();
        let data_type = data_type.into();
        FieldSchema { name: name.into(), data_type, type_params, ..FieldSchema::default() }
    }

    /// A call that is retried after a leader change must not fail as a duplicate of its own first attempt.
    #[tokio::test]
    async fn a_repeated_addition_gets_the_first_answer() {
        let catalog = catalog();
        let schema = CollectionSchema {
            name: "books".into(),
            fields: vec![
                FieldSchema { is_primary_key: true, ..field("id", DataType::Int64, &[]) },
                field("title", DataType::VarChar, &[("max_length", "64")]),
                field("v", DataType::FloatVector, &[("dim", "8")]),
            ],
            ..CollectionSchema::default()
        };
        let collection_name = "books".to_owned();
        let schema = schema.encode_to_vec();
        let create = CreateCollectionRequest { collection_name, schema, ..Default::default() };
        catalog.create_collection(&with_context(1, create)).await.unwrap();

        let schema = FieldSchema { nullable: true, ..field("year", DataType::Int64, &[]) }.encode_to_vec();
        let add = AddCollectionFieldRequest { collection_name: "books".into(), schema, ..Default::default() };
        for _ in 0..2 {
            catalog.add_collection_field(&with_context(2, add.clone())).await.unwrap();
        }
        let error = catalog.add_collection_field(&with_context(3, add)).await.unwrap_err();
        assert!(error.to_string().starts_with("duplicate field name: year"), "{error}");

        let function = FunctionSchema {
            name: "embed".into(),
            r#type: FunctionType::TextEmbedding.into(),
            input_field_names: vec!["title".into()],
            output_field_names: vec!["v".into()],
            params: vec![KeyValuePair { key: "provider".into(), value: "openai".into() }],
            ..FunctionSchema::default()
        };
        let collection_name = "books".to_owned();
        let function_schema = Some(function);
        let add = AddCollectionFunctionRequest { collection_name, function_schema, ..Default::default() };
        for _ in 0..2 {
            catalog.add_collection_function(&with_context(4, add.clone()), RequestOrigin::Client).await.unwrap();
        }
        let error = catalog.add_collection_function(&with_context(5, add), RequestOrigin::Client).await.unwrap_err();
        assert!(error.to_string().starts_with("duplicate function name: embed"), "{error}");
    }
}
