//! Creates, drops, renames and alters collections. The state machine validates each command again, and its result is
//! the one that counts.

use prost::Message;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::named_collection;
use roost_core::cluster::metastore::reply;
use roost_core::config::Streaming;
use roost_core::error::Rejection;
use roost_core::pb::milvus::{
    AlterCollectionRequest, CreateCollectionRequest, DropCollectionRequest, RenameCollectionRequest,
};
use roost_core::pb::schema::{CollectionSchema, FieldSchema};
use roost_core::pb::store;
use roost_core::rpc::handler::CallContext;
use roost_core::schema::{self, Alteration, Altered, Origin};
use roost_core::state::vector::is_vector;
use roost_core::state::{
    self, AlterCollectionProperties, AlterSettings, CollectionChange, Command, Conditional, ConditionalChange,
    CreateCollection, DropCollection, EnableDynamicField, RenameCollection, Reply, pairs,
};

use crate::catalog::Catalog;

impl Catalog {
    /// Must run on the leader. Creating an identical collection again is a success.
    pub async fn create_collection(&self, asked: &CallContext<CreateCollectionRequest>) -> Result<(), CallError> {
        self.create_collection_at(asked, None, Origin::Client).await
    }

    /// Creates the collection only if it is at this revision; 0 means that it must not exist.
    pub(crate) async fn create_collection_at(
        &self,
        asked: &CallContext<CreateCollectionRequest>,
        revision: Option<u64>,
        origin: Origin,
    ) -> Result<(), CallError> {
        let config = self.metastore.config();
        let limits = &self.rules()?;
        let database = asked.database(&asked.message.db_name);
        let decoded = schema::decoded(&asked.message.schema, limits.dialect)?;
        self.check_features(&state::features_of_schema(&decoded))?;
        self.check_features(&state::features_of_properties(&asked.message.properties))?;
        let declared = schema::declared(&asked.message, decoded, limits, origin)?;
        let wanted = match schema::completed(&asked.message, declared, limits, &config.milvus.default_partition_name) {
            Ok(wanted) => wanted,
            Err(refusal) => {
                // Milvus looks up the database before these checks.
                self.require_database(&asked.call, database).await?;
                return Err(refusal.into());
            }
        };
        if let Err(refusal) = self.check_analyzers(&asked.call, &wanted.schema.fields).await {
            self.require_database(&asked.call, database).await?;
            return self.judged(&asked.call, Err(refusal)).await;
        }
        // A schema from DescribeCollection has the ids of its file resources. The state machine looks them up again.
        if !wanted.schema.file_resource_ids.is_empty() {
            state::worker::check_open(
                self.metastore.local_view()?.as_ref(),
                state::worker::Feature::FileResourcesInSchema,
            )?;
        }
        self.set_channels(&asked.call, &config.streaming).await?;
        let command = CreateCollection {
            database: database.to_owned(),
            name: wanted.name,
            schema: wanted.schema.encode_to_vec(),
            shards: wanted.shards,
            consistency: wanted.consistency,
            properties: wanted.properties,
            partitions: wanted.partition_names,
            ts: self.metastore.timestamp(&asked.call).await?,
            limits: state::Limits::from(limits),
        };
        let done = reply!(Reply::CollectionCreated { .. } => ());
        let command = at_revision(revision, ConditionalChange::Create(command));
        let created = self.metastore.propose(&asked.call, command, done).await;
        created.map_err(|error| {
            error.map(|refusal| match refusal {
                Rejection::CollectionNameIsAlias { collection: alias } => {
                    let database = database.to_owned();
                    Rejection::AliasIsCollection { database, alias }.within("please choose a unique name")
                }
                other => other,
            })
        })
    }

    /// The first collection fixes the channels, and may come before the balancer has set them.
    async fn set_channels(&self, call: &Call, settings: &Streaming) -> Result<(), CallError> {
        let Some(command) = settings.channel_change(&store::Streaming::default()) else { return Ok(()) };
        if self.metastore.local_view()?.channels_are_fixed()? {
            return Ok(());
        }
        self.metastore.propose(call, Command::PChannel(command), reply!(Reply::PChannel(_) => ())).await
    }

    /// Must run on the leader. Dropping a missing collection is a success.
    pub async fn drop_collection(&self, asked: &CallContext<DropCollectionRequest>) -> Result<(), CallError> {
        match self.drop_collection_at(asked, None).await {
            Err(CallError::Rejected(missing) | CallError::Committed(missing))
                if matches!(missing, Rejection::DatabaseNotFound { .. }) =>
            {
                Ok(())
            }
            done => done,
        }
    }

    /// Drops the collection only if it is at this revision.
    pub(crate) async fn drop_collection_at(
        &self,
        asked: &CallContext<DropCollectionRequest>,
        revision: Option<u64>,
    ) -> Result<(), CallError> {
        let DropCollectionRequest { db_name, collection_name, .. } = &asked.message;
        let database = asked.database(db_name);
        if revision.is_none() && schema::collection_name(collection_name).is_err() {
            return self.require_database(&asked.call, database).await;
        }
        let command = DropCollection { database: database.to_owned(), name: collection_name.clone() };
        let done = reply!(Reply::CollectionDropped { .. } => ());
        self.metastore.propose(&asked.call, at_revision(revision, ConditionalChange::Drop(command)), done).await
    }

    /// Must run on the leader. Sets or deletes properties, changes the description and the consistency level, and turns
    /// the dynamic field on or off.
    pub async fn alter_collection(&self, asked: &CallContext<AlterCollectionRequest>) -> Result<(), CallError> {
        self.alter_collection_at(asked, None).await
    }

    /// Alters the collection only if it is at this revision.
    pub(crate) async fn alter_collection_at(
        &self,
        asked: &CallContext<AlterCollectionRequest>,
        revision: Option<u64>,
    ) -> Result<(), CallError> {
        let request = &asked.message;
        if request.collection_name.is_empty() {
            return Err(Rejection::invalid("alter collection failed, collection name does not exists").into());
        }
        let dialect = self.dialect()?;
        self.check_features(&state::features_of_properties(&request.properties))?;
        let alteration = schema::alteration(request, dialect)?;
        let (database, collection) = (asked.database(&request.db_name).to_owned(), request.collection_name.clone());
        let ts = self.metastore.timestamp(&asked.call).await?;
        let change = match alteration {
            Alteration::DynamicField { enable } => {
                if enable {
                    self.check_next_field_id(&asked.call, &database, &collection).await?;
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
        let done = reply!(Reply::CollectionAltered { .. } => ());
        self.metastore.propose(&asked.call, at_revision(revision, change), done).await
    }

    /// Validates a request like Milvus' proxy, which looks up the collection.
    pub async fn check_alteration(&self, asked: &CallContext<AlterCollectionRequest>) -> Result<(), CallError> {
        let request = &asked.message;
        schema::sets_or_deletes(request)?;
        let view = self.metastore.view(&asked.call).await?;
        let row = named_collection(&view, asked.database(&request.db_name), &request.collection_name)?;
        let declared = row.decoded_schema()?;
        let indexes = view.indexes(row.id)?;
        let is_indexed = |field: &&FieldSchema| indexes.iter().any(|index| index.field_id == field.field_id);
        let vectors = declared.fields.iter().filter(|field| is_vector(field.data_type()));
        let altered = Altered {
            schema: &declared,
            properties: &pairs(&row.properties),
            loaded: view.load(row.id)?.is_some(),
            indexed_vector: vectors.clone().find(is_indexed).map(|field| field.name.as_str()),
        };
        self.check_features(&state::features_of_properties(&request.properties))?;
        let limits = self.metastore.config().limits.in_dialect(state::dialect(view.as_ref())?);
        Ok(schema::check_alteration(request, &altered, &limits)?)
    }

    /// Reads the current row and schema of a collection.
    pub(super) async fn schema(
        &self,
        call: &Call,
        database: &str,
        collection: &str,
    ) -> Result<(store::Collection, CollectionSchema), CallError> {
        let view = self.metastore.view(call).await?;
        let row = named_collection(&view, database, collection)?;
        let schema = row.decoded_schema()?;
        Ok((row, schema))
    }

    /// Must run on the leader. Renames a collection, moves it to another database, or both.
    pub async fn rename_collection(&self, asked: &CallContext<RenameCollectionRequest>) -> Result<(), CallError> {
        let request = &asked.message;
        let old_database = asked.database(&request.db_name);
        let new_database = if request.new_db_name.is_empty() { old_database } else { &request.new_db_name };
        let detail = match () {
            () if request.new_name.is_empty() => "new collection name should not be empty",
            () if request.old_name.is_empty() => "old collection name should not be empty",
            () if request.old_name == request.new_name && old_database == new_database => {
                "collection name or database name should be different"
            }
            () => "",
        };
        if !detail.is_empty() {
            return Err(Rejection::invalid(detail).into());
        }
        schema::collection_name(&request.new_name)?;
        self.check_new_name("collection", &request.new_name)?;
        let command = RenameCollection {
            database: old_database.to_owned(),
            name: request.old_name.clone(),
            new_database: request.new_db_name.clone(),
            new_name: request.new_name.clone(),
            ts: self.metastore.timestamp(&asked.call).await?,
            limits: state::Limits::from(&self.metastore.config().limits),
        };
        let renamed = self.change_collection(&asked.call, CollectionChange::Rename(command)).await;
        renamed.map_err(|error| {
            error.map(|refusal| match &refusal {
                Rejection::DatabaseNotFound { .. } if old_database == new_database => refusal,
                Rejection::DatabaseNotFound { database, .. } if database == old_database => {
                    refusal.within("failed to get original database")
                }
                Rejection::DatabaseNotFound { database, .. } => {
                    let context = format!("target database {database} not found");
                    refusal.within(context)
                }
                _ => refusal,
            })
        })
    }

    /// Must run on the leader.
    pub(super) async fn change_collection(&self, call: &Call, change: CollectionChange) -> Result<(), CallError> {
        let done = reply!(Reply::CollectionAltered { .. } => ());
        self.metastore.propose(call, Command::Collection(change), done).await
    }
}

/// Makes the change conditional if a revision is given.
fn at_revision(revision: Option<u64>, change: ConditionalChange) -> Command {
    match revision {
        None => change.unconditional(),
        Some(revision) => Command::Conditional(Conditional { revision, change }),
    }
}
