//! The schema RPCs added in Milvus 3.0, and the choice of which Milvus version's rules validate a schema.

use std::time::{Duration, Instant};

use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::change_barrier::BarrierScope;
use roost_cluster::rpc::handler::CallContext;
use roost_datacoord::{BackfillStage, function_index, writes_storage_v3};
use roost_milvus::schema::{self, SchemaAction};
use roost_state_machine::limits::{Limits, MilvusDialect};
use roost_state_machine::pb::common::Status;
use roost_state_machine::pb::milvus::alter_collection_schema_request::FieldInfo;
use roost_state_machine::pb::milvus::{
    AddCollectionStructFieldRequest, AlterCollectionSchemaRequest, AlterCollectionSchemaResponse,
};
use roost_state_machine::pb::schema::FunctionSchema;
use roost_state_machine::state::cluster::worker::PatchChange;
use roost_state_machine::state::cluster::worker::{self, Feature};
use roost_state_machine::state::{self, AddFunctionField, AddStructField, CreateIndex, DropField, FieldLimits};

use crate::catalog::Catalog;

/// How long adding a function waits for query nodes, if there is nothing to backfill.
const REVEAL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Catalog {
    /// Must run on the leader. Adds or drops a field or a function. Only adding a field works with 2.6 nodes.
    pub async fn alter_collection_schema(
        &self,
        request: &CallContext<AlterCollectionSchemaRequest>,
    ) -> Result<AlterCollectionSchemaResponse, CallError> {
        let call = &request.call;
        let collection = &request.message.collection_name;
        let database = request.database(&request.message.db_name);
        match schema::parse_schema_action(&request.message) {
            Ok(SchemaAction::Add(field)) => self.add_field(call, database, collection, field).await?,
            Ok(SchemaAction::AddFunction(function, output)) => {
                match self.prepare_function(call, database, collection, function, output).await {
                    Ok(command) => self.add_function_field(call, command).await?,
                    Err(error) => self.unless_committed(call, Err(error)).await?,
                }
            }
            Ok(SchemaAction::Drop(part)) => {
                let ts = self.metastore.timestamp(call).await?;
                let command = DropField { database: database.to_owned(), collection: collection.clone(), part, ts };
                self.metastore.propose(call, command).await?;
            }
            Err(error) => {
                // Milvus looks up the collection first.
                self.get_collection(call, database, collection).await?;
                return Err(error.into());
            }
        }
        Ok(AlterCollectionSchemaResponse { status: Some(Status::default()) })
    }

    /// If no segment needs a backfill, also waits until proxies see the field.
    async fn add_function_field(&self, call: &Call, command: Box<AddFunctionField>) -> Result<(), CallError> {
        let id = command.index.collection_id;
        self.metastore.propose(call, command).await?;
        let deadline = call.reply_deadline().min(Instant::now() + REVEAL_TIMEOUT);
        while Instant::now() < deadline {
            match self.metastore.list(call, move |view| Ok(BackfillStage::read(view, id)?)).await {
                Ok(BackfillStage::Unserved(_)) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(BackfillStage::Done) => {
                    return self.metastore.wait_until_usable(call, &BarrierScope::Collection(id)).await;
                }
                // The function is added either way.
                Ok(BackfillStage::Running) | Err(_) => break,
            }
        }
        Ok(())
    }

    async fn prepare_function(
        &self,
        call: &Call,
        database: &str,
        collection: &str,
        function: &FunctionSchema,
        output: &FieldInfo,
    ) -> Result<Box<AddFunctionField>, CallError> {
        let (row, mut schema) = self.read_schema(call, database, collection).await?;
        worker::check_available(self.metastore.local_view()?.as_ref(), Feature::AddFunction)?;
        let limits = self.schema_limits_for(MilvusDialect::Milvus3)?;
        let field = schema::prepare_function_field(function, output.field_schema(), &row, &mut schema, &limits)?;
        let config = self.metastore.config();
        let index = function_index(&self.metastore.local_view()?, &config.index, &schema, &field, output)?;
        self.check_next_field_id(call, database, collection).await?;
        Ok(Box::new(AddFunctionField {
            database: database.to_owned(),
            collection: collection.to_owned(),
            schema_version: row.schema_version,
            field: field.encode_to_vec(),
            function: function.encode_to_vec(),
            index: CreateIndex { collection_id: row.id, ts: self.metastore.timestamp(call).await?, ..index },
            limits: FieldLimits::from(&limits),
        }))
    }

    /// Must run on the leader. Adds a nullable struct field.
    pub async fn add_collection_struct_field(
        &self,
        request: &CallContext<AddCollectionStructFieldRequest>,
    ) -> Result<(), CallError> {
        let call = &request.call;
        let message = &request.message;
        let database = request.database(&message.db_name);
        let limits = self.schema_limits_for(MilvusDialect::Milvus3)?;
        let validate = async {
            let row = self.get_collection(call, database, &message.collection_name).await?;
            worker::check_available(self.metastore.local_view()?.as_ref(), Feature::AddStructField)?;
            Ok(schema::prepare_new_struct(message.struct_array_field_schema.as_deref(), &row.name, &limits)?)
        };
        let field = match validate.await {
            Ok(field) => field,
            Err(error) => return self.unless_committed(call, Err(error)).await,
        };
        self.check_next_field_id(call, database, &message.collection_name).await?;
        let command = AddStructField {
            database: database.to_owned(),
            collection: message.collection_name.clone(),
            field: field.encode_to_vec(),
            ts: self.metastore.timestamp(call).await?,
            limits: FieldLimits::from(&limits),
        };
        self.metastore.propose(call, command).await.map(drop)
    }

    /// Must run on the leader. Returns the Milvus version (2.6 or 3.0) whose validation rules apply.
    pub(crate) fn dialect(&self) -> Result<MilvusDialect, CallError> {
        Ok(state::dialect(self.metastore.local_view()?.as_ref())?)
    }

    /// Must run on the leader. Returns the limits and rules for validating schemas.
    pub(super) fn schema_limits(&self) -> Result<Limits, CallError> {
        self.schema_limits_for(self.dialect()?)
    }

    fn schema_limits_for(&self, dialect: MilvusDialect) -> Result<Limits, CallError> {
        let view = self.metastore.local_view()?;
        let config = self.metastore.config();
        // Newer Milvus releases reserve field names such as `like` regardless of letter case.
        let operators_in_any_case = PatchChange::OperatorsInAnyCase.is_in_any_node(view.as_ref())?;
        let has_storage_v3 = writes_storage_v3(&view, &config.tasks)?;
        Ok(Limits { operators_in_any_case, has_storage_v3, ..config.limits.with_dialect(dialect) })
    }

    /// During an upgrade, rejects Milvus 3.0 features with an error that names the outdated node. The 2.6 rules would
    /// merely report them as invalid.
    pub(super) fn check_features(&self, features: &[Feature]) -> Result<(), CallError> {
        if features.is_empty() {
            return Ok(());
        }
        let view = self.metastore.local_view()?;
        if state::has_seen_milvus3(view.as_ref())? {
            features.iter().try_for_each(|feature| worker::check_available(view.as_ref(), *feature))?;
        }
        Ok(())
    }
}
