//! Creates, drops, renames and alters collections. The state machine validates each command again, and its result is
//! authoritative.

use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_collection;
use roost_cluster::rpc::handler::CallContext;
use roost_config::StreamingConfig;
use roost_milvus::schema::{self, AlterTarget, Alteration, RequestOrigin};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{
    AlterCollectionRequest, CreateCollectionRequest, DropCollectionRequest, RenameCollectionRequest,
};
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::param_key::BACKFILLING_FIELDS;
use roost_state_machine::state::catalog::vector::is_vector;
use roost_state_machine::state::{
    self, AlterCollectionProperties, AlterSettings, Command, ConditionalChange, ConditionalCommand, CreateCollection,
    DropCollection, EnableDynamicField, RenameCollection, to_pairs,
};

use crate::catalog::Catalog;

impl Catalog {
    /// Must run on the leader. Creating an identical collection again is a success.
    pub async fn create_collection(&self, request: &CallContext<CreateCollectionRequest>) -> Result<(), CallError> {
        self.create_collection_at(request, None, RequestOrigin::Client).await
    }

    /// With `revision`, this is a compare-and-swap on the collection's revision; 0 means that it must not exist.
    pub(crate) async fn create_collection_at(
        &self,
        request: &CallContext<CreateCollectionRequest>,
        revision: Option<u64>,
        origin: RequestOrigin,
    ) -> Result<(), CallError> {
        let config = self.metastore.config();
        let limits = &self.schema_limits()?;
        let database = request.database(&request.message.db_name);
        let decoded = schema::decode_schema(&request.message.schema, limits.dialect)?;
        self.check_features(&state::schema_features(&decoded))?;
        self.check_features(&state::property_features(&request.message.properties))?;
        let declared = schema::validate_create(&request.message, decoded, limits, origin)?;
        let spec =
            match schema::build_collection(&request.message, declared, limits, &config.milvus.default_partition_name) {
                Ok(spec) => spec,
                Err(error) => {
                    // Milvus looks up the database before these checks.
                    self.require_database(&request.call, database).await?;
                    return Err(error.into());
                }
            };
        if let Err(error) = self.check_analyzers(&request.call, &spec.schema.fields).await {
            self.require_database(&request.call, database).await?;
            return self.unless_committed(&request.call, Err(error)).await;
        }
        // A schema copied from DescribeCollection carries file resource ids. The state machine resolves them again.
        if !spec.schema.file_resource_ids.is_empty() {
            state::cluster::worker::check_available(
                self.metastore.local_view()?.as_ref(),
                state::cluster::worker::Feature::FileResourcesInSchema,
            )?;
        }
        self.configure_channels(&request.call, &config.streaming).await?;
        let command = CreateCollection {
            database: database.to_owned(),
            name: spec.name,
            schema: spec.schema.encode_to_vec(),
            shards: spec.shards,
            consistency: spec.consistency,
            properties: spec.properties,
            partitions: spec.partition_names,
            ts: self.metastore.timestamp(&request.call).await?,
            limits: state::DdlLimits::from(limits),
        };
        let command = to_command(revision, ConditionalChange::Create(command));
        let result = self.metastore.propose(&request.call, command).await.map(drop);
        result.map_err(|error| error.map(|reason| reason.with_alias_database(database)))
    }

    /// Commits the pchannel configuration in case the balancer has not yet, because the first collection freezes it.
    async fn configure_channels(&self, call: &Call, settings: &StreamingConfig) -> Result<(), CallError> {
        let Some(command) = settings.channel_change(&store::Streaming::default()) else { return Ok(()) };
        if self.metastore.local_view()?.channels_are_fixed()? {
            return Ok(());
        }
        self.metastore.propose(call, command).await.map(drop)
    }

    /// Must run on the leader. Dropping a missing collection is a success.
    pub async fn drop_collection(&self, request: &CallContext<DropCollectionRequest>) -> Result<(), CallError> {
        match self.drop_collection_at(request, None).await {
            Err(CallError::Rejected(error) | CallError::Committed(error))
                if matches!(error, Rejection::DatabaseNotFound { .. }) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// With `revision`, drops the collection only if that is its current revision.
    pub(crate) async fn drop_collection_at(
        &self,
        request: &CallContext<DropCollectionRequest>,
        revision: Option<u64>,
    ) -> Result<(), CallError> {
        let DropCollectionRequest { db_name, collection_name, .. } = &request.message;
        let database = request.database(db_name);
        if revision.is_none() && schema::check_collection(collection_name).is_err() {
            return self.require_database(&request.call, database).await;
        }
        let command = DropCollection { database: database.to_owned(), name: collection_name.clone() };
        self.metastore.propose(&request.call, to_command(revision, ConditionalChange::Drop(command))).await.map(drop)
    }

    /// Must run on the leader. Sets or deletes properties, changes the description and the consistency level, and turns
    /// the dynamic field on or off.
    pub async fn alter_collection(&self, request: &CallContext<AlterCollectionRequest>) -> Result<(), CallError> {
        self.alter_collection_at(request, None).await
    }

    /// With `revision`, alters the collection only if that is its current revision.
    pub(crate) async fn alter_collection_at(
        &self,
        request: &CallContext<AlterCollectionRequest>,
        revision: Option<u64>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        if message.collection_name.is_empty() {
            return Err(Rejection::invalid("alter collection failed, collection name does not exists").into());
        }
        // Not checked in apply, because the leader deletes it with the same command.
        let is_set = message.properties.iter().any(|pair| pair.key == BACKFILLING_FIELDS);
        if is_set || message.delete_keys.iter().any(|key| key == BACKFILLING_FIELDS) {
            let detail = format!("cannot alter reserved collection property {BACKFILLING_FIELDS}");
            return Err(Rejection::invalid(detail).into());
        }
        let dialect = self.dialect()?;
        self.check_features(&state::property_features(&message.properties))?;
        let alteration = schema::parse_alteration(message, dialect)?;
        let database = request.database(&message.db_name).to_owned();
        let collection = message.collection_name.clone();
        let ts = self.metastore.timestamp(&request.call).await?;
        let change = match alteration {
            Alteration::DynamicField { enable } => {
                if enable {
                    self.check_next_field_id(&request.call, &database, &collection).await?;
                }
                ConditionalChange::EnableDynamicField(EnableDynamicField { database, collection, enable, ts })
            }
            Alteration::Set { properties: set, description, consistency }
                if description.is_some() || consistency.is_some() || set.is_empty() =>
            {
                let command = AlterSettings { database, collection, description, consistency, set, ts };
                ConditionalChange::Settings(command)
            }
            Alteration::Set { properties: set, .. } => {
                let delete = Vec::new();
                ConditionalChange::Properties(AlterCollectionProperties { database, collection, set, delete, ts })
            }
            Alteration::Delete(delete) => {
                let set = Vec::new();
                ConditionalChange::Properties(AlterCollectionProperties { database, collection, set, delete, ts })
            }
        };
        self.metastore.propose(&request.call, to_command(revision, change)).await.map(drop)
    }

    /// Validates an AlterCollection request against the current collection, as Milvus' proxy does.
    pub async fn check_alteration(&self, request: &CallContext<AlterCollectionRequest>) -> Result<(), CallError> {
        let message = &request.message;
        schema::check_set_or_delete(message)?;
        let view = self.metastore.view(&request.call).await?;
        let row = require_collection(&view, request.database(&message.db_name), &message.collection_name)?;
        let current_schema = row.decoded_schema()?;
        let indexes = view.indexes(row.id)?;
        let is_indexed = |field: &&FieldSchema| indexes.iter().any(|index| index.field_id == field.field_id);
        let vectors = current_schema.fields.iter().filter(|field| is_vector(field.data_type()));
        let target = AlterTarget {
            schema: &current_schema,
            properties: &to_pairs(&row.properties),
            loaded: view.load(row.id)?.is_some(),
            indexed_vector: vectors.clone().find(is_indexed).map(|field| field.name.as_str()),
        };
        self.check_features(&state::property_features(&message.properties))?;
        let limits = self.metastore.config().limits.with_dialect(state::dialect(view.as_ref())?);
        Ok(schema::check_alteration(message, &target, &limits)?)
    }

    pub(super) async fn read_schema(
        &self,
        call: &Call,
        database: &str,
        collection: &str,
    ) -> Result<(store::Collection, CollectionSchema), CallError> {
        let row = self.get_collection(call, database, collection).await?;
        let schema = row.decoded_schema()?;
        Ok((row, schema))
    }

    /// Must run on the leader. Renames a collection, moves it to another database, or both.
    pub async fn rename_collection(&self, request: &CallContext<RenameCollectionRequest>) -> Result<(), CallError> {
        let message = &request.message;
        let old_database = request.database(&message.db_name);
        let new_database = if message.new_db_name.is_empty() { old_database } else { &message.new_db_name };
        if message.new_name.is_empty() {
            return Err(Rejection::invalid("new collection name should not be empty").into());
        }
        if message.old_name.is_empty() {
            return Err(Rejection::invalid("old collection name should not be empty").into());
        }
        if message.old_name == message.new_name && old_database == new_database {
            return Err(Rejection::invalid("collection name or database name should be different").into());
        }
        schema::check_collection(&message.new_name)?;
        self.check_new_name("collection", &message.new_name)?;
        let command = RenameCollection {
            database: old_database.to_owned(),
            name: message.old_name.clone(),
            new_database: message.new_db_name.clone(),
            new_name: message.new_name.clone(),
            ts: self.metastore.timestamp(&request.call).await?,
            limits: state::DdlLimits::from(&self.metastore.config().limits),
        };
        let result = self.metastore.propose(&request.call, command).await.map(drop);
        result.map_err(|error| {
            error.map(|error| match &error {
                Rejection::DatabaseNotFound { .. } if old_database == new_database => error,
                Rejection::DatabaseNotFound { database, .. } if database == old_database => {
                    error.context("failed to get original database")
                }
                Rejection::DatabaseNotFound { database, .. } => {
                    let context = format!("target database {database} not found");
                    error.context(context)
                }
                _ => error,
            })
        })
    }
}

/// Makes the change conditional if a revision is given.
fn to_command(revision: Option<u64>, change: ConditionalChange) -> Command {
    match revision {
        None => change.into_command(),
        Some(revision) => Command::Conditional(ConditionalCommand { revision, change }),
    }
}
