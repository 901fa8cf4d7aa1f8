//! The calls that Milvus 3.0 has added for schemas, and the choice of the rules by which declarations are validated.

use prost::Message;
use roost_core::cluster::call_error::CallError;
use roost_core::limits::{Dialect, Limits};
use roost_core::pb::common::Status;
use roost_core::pb::milvus::{
    AddCollectionStructFieldRequest, AlterCollectionSchemaRequest, AlterCollectionSchemaResponse,
};
use roost_core::rpc::handler::CallContext;
use roost_core::schema::{self, SchemaAction};
use roost_core::state::worker::PatchChange;
use roost_core::state::worker::{self, Feature};
use roost_core::state::{self, AddStructField, CollectionChange, DropField, FieldLimits};

use crate::catalog::Catalog;

impl Catalog {
    /// Must run on the leader. Adds a field, which nodes of any version can do, or drops a field or a function.
    pub async fn alter_collection_schema(
        &self,
        asked: &CallContext<AlterCollectionSchemaRequest>,
    ) -> Result<AlterCollectionSchemaResponse, CallError> {
        let (call, collection) = (&asked.call, &asked.message.collection_name);
        let database = asked.database(&asked.message.db_name);
        match schema::schema_action(&asked.message) {
            Ok(SchemaAction::Add(field)) => self.add_field(call, database, collection, field).await?,
            Ok(SchemaAction::Drop(part)) => {
                let ts = self.metastore.timestamp(call).await?;
                let command = DropField { database: database.to_owned(), collection: collection.clone(), part, ts };
                self.change_collection(call, CollectionChange::DropField(command)).await?;
            }
            Err(refusal) => {
                // Milvus looks up the collection first.
                self.find(call, database, collection).await?;
                return Err(refusal.into());
            }
        }
        Ok(AlterCollectionSchemaResponse { status: Some(Status::default()) })
    }

    /// Must run on the leader. Adds a nullable struct field.
    pub async fn add_collection_struct_field(
        &self,
        asked: &CallContext<AddCollectionStructFieldRequest>,
    ) -> Result<(), CallError> {
        let (call, request) = (&asked.call, &asked.message);
        let database = asked.database(&request.db_name);
        let limits = self.rules_in(Dialect::Milvus3)?;
        let checked = async {
            let row = self.find(call, database, &request.collection_name).await?;
            worker::check_open(self.metastore.local_view()?.as_ref(), Feature::AddStructField)?;
            Ok(schema::added_struct(request.struct_array_field_schema.as_deref(), &row.name, &limits)?)
        };
        let added = match checked.await {
            Ok(added) => added,
            Err(refusal) => return self.judged(call, Err(refusal)).await,
        };
        self.check_next_field_id(call, database, &request.collection_name).await?;
        let command = AddStructField {
            database: database.to_owned(),
            collection: request.collection_name.clone(),
            field: added.encode_to_vec(),
            ts: self.metastore.timestamp(call).await?,
            limits: FieldLimits::from(&limits),
        };
        self.change_collection(call, CollectionChange::AddStructField(command)).await
    }

    /// Must run on the leader. Returns the version of Milvus whose rules apply.
    pub(crate) fn dialect(&self) -> Result<Dialect, CallError> {
        Ok(state::dialect(self.metastore.local_view()?.as_ref())?)
    }

    /// Must run on the leader. Returns the limits and rules for declarations.
    pub(super) fn rules(&self) -> Result<Limits, CallError> {
        self.rules_in(self.dialect()?)
    }

    fn rules_in(&self, dialect: Dialect) -> Result<Limits, CallError> {
        let like_in_any_case = PatchChange::LikeInAnyCase.is_in_any_node(self.metastore.local_view()?.as_ref())?;
        Ok(Limits { like_in_any_case, ..self.metastore.config().limits.in_dialect(dialect) })
    }

    /// During an upgrade, refuses features of Milvus 3.0 with the name of a node that is too old. The rules of 2.6
    /// would call them invalid.
    pub(super) fn check_features(&self, features: &[Feature]) -> Result<(), CallError> {
        if features.is_empty() {
            return Ok(());
        }
        let view = self.metastore.local_view()?;
        if state::has_met_3(view.as_ref())? {
            features.iter().try_for_each(|feature| worker::check_open(view.as_ref(), *feature))?;
        }
        Ok(())
    }
}
