//! The DDL validation of a Milvus proxy, for clients that call Roost directly. It precedes RootCoord's validation.
//! `unless_committed` ignores a failed check if an earlier attempt of the call committed, and may be the cause.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_rootcoord::LookupScope;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{
    AddCollectionFieldRequest, AddCollectionStructFieldRequest, AlterAliasRequest, AlterCollectionFieldRequest,
    AlterCollectionRequest, AlterCollectionSchemaRequest, AlterCollectionSchemaResponse, AlterDatabaseRequest,
    CreateAliasRequest, CreateIndexRequest, CreatePartitionRequest, CreateResourceGroupRequest, DescribeAliasRequest,
    DescribeAliasResponse, DropPartitionRequest, HasPartitionRequest, ListAliasesRequest, ListAliasesResponse,
    RenameCollectionRequest, ShowCollectionsRequest, ShowCollectionsResponse, ShowPartitionsRequest,
    ShowPartitionsResponse, ShowType, TruncateCollectionRequest, TruncateCollectionResponse,
};

use super::Gateway;

impl Gateway {
    pub(super) async fn rename_collection(
        &self,
        request: &CallContext<RenameCollectionRequest>,
    ) -> Result<(), CallError> {
        schema::check_collection(&request.message.new_name)?;
        self.querycoord.wake_for_rename(request).await?;
        self.catalog.rename_collection(request).await
    }

    pub(super) async fn truncate_collection(
        &self,
        request: &CallContext<TruncateCollectionRequest>,
    ) -> Result<TruncateCollectionResponse, CallError> {
        schema::check_collection(&request.message.collection_name)?;
        self.catalog.truncate_collection(request, &self.querycoord).await
    }

    pub(super) async fn alter_collection(
        &self,
        request: &CallContext<AlterCollectionRequest>,
    ) -> Result<(), CallError> {
        self.catalog.unless_committed(&request.call, self.catalog.check_alteration(request).await).await?;
        let group_check = self.check_groups(request, &request.message.properties, "collection.resource_groups").await;
        self.catalog.unless_committed(&request.call, group_check).await?;
        self.catalog.alter_collection(request).await
    }

    pub(super) async fn alter_collection_field(
        &self,
        request: &CallContext<AlterCollectionFieldRequest>,
    ) -> Result<(), CallError> {
        let AlterCollectionFieldRequest { db_name, collection_name, .. } = &request.message;
        let collection = self.catalog.get_collection(&request.call, request.database(db_name), collection_name).await;
        self.catalog.unless_committed(&request.call, collection.map(|_| ())).await?;
        self.catalog.alter_collection_field(request).await
    }

    pub(super) async fn add_collection_field(
        &self,
        request: &CallContext<AddCollectionFieldRequest>,
    ) -> Result<(), CallError> {
        schema::check_collection(&request.message.collection_name)?;
        self.catalog.add_collection_field(request).await.map_err(to_describe_error)
    }

    pub(super) async fn add_collection_struct_field(
        &self,
        request: &CallContext<AddCollectionStructFieldRequest>,
    ) -> Result<(), CallError> {
        schema::check_collection(&request.message.collection_name)?;
        self.catalog.add_collection_struct_field(request).await.map_err(to_describe_error)
    }

    pub(super) async fn alter_collection_schema(
        &self,
        request: &CallContext<AlterCollectionSchemaRequest>,
    ) -> Result<AlterCollectionSchemaResponse, CallError> {
        schema::check_collection(&request.message.collection_name)?;
        self.catalog.alter_collection_schema(request).await.map_err(to_describe_error)
    }

    pub(super) async fn create_partition(
        &self,
        request: &CallContext<CreatePartitionRequest>,
    ) -> Result<(), CallError> {
        let CreatePartitionRequest { db_name, collection_name, partition_name, .. } = &request.message;
        let names = (request.database(db_name), collection_name.as_str(), partition_name.as_str());
        let validation = self.check_partition_ddl(request, names, "create").await;
        self.catalog.unless_committed(&request.call, validation.clone().map(drop)).await?;
        let partition_id = self.catalog.create_partition(request).await?;
        // An earlier attempt of this call succeeded, and the collection name has since disappeared.
        let Ok(collection_id) = validation else { return Ok(()) };
        self.querycoord.wait_for_partition(&request.call, collection_id, partition_id).await
    }

    pub(super) async fn drop_partition(&self, request: &CallContext<DropPartitionRequest>) -> Result<(), CallError> {
        let DropPartitionRequest { db_name, collection_name, partition_name, .. } = &request.message;
        let names = (request.database(db_name), collection_name.as_str(), partition_name.as_str());
        self.catalog
            .unless_committed(&request.call, self.check_partition_ddl(request, names, "drop").await.map(drop))
            .await?;
        self.datacoord.flush_for_partition_drop(request).await?;
        self.catalog.drop_partition(request).await
    }

    /// Returns the collection id. Fails in partition key mode, where the partitions are fixed.
    async fn check_partition_ddl<T>(
        &self,
        request: &CallContext<T>,
        (database, collection, partition): (&str, &str, &str),
        action: &str,
    ) -> Result<i64, CallError> {
        schema::check_collection(collection)?;
        let row = self.catalog.get_collection(&request.call, database, collection).await?;
        if row.decoded_schema()?.fields.iter().any(|field| field.is_partition_key) {
            let detail = format!("disable {action} partition if partition key mode is used");
            return Err(Rejection::invalid(detail).into());
        }
        schema::check_partition(partition.trim())?;
        Ok(row.id)
    }

    pub(super) async fn has_partition(&self, request: &CallContext<HasPartitionRequest>) -> Result<bool, CallError> {
        schema::check_collection(&request.message.collection_name)?;
        schema::check_partition(request.message.partition_name.trim())?;
        self.catalog.has_partition(request).await
    }

    /// Names are checked only in a request for loaded collections.
    pub(super) async fn validate_and_show_collections(
        &self,
        request: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let ShowCollectionsRequest { r#type, collection_names, .. } = &request.message;
        if *r#type == i32::from(ShowType::InMemory) {
            collection_names.iter().try_for_each(|name| schema::check_collection(name))?;
        }
        self.catalog.show_collections(request).await
    }

    pub(super) async fn show_partitions(
        &self,
        request: &CallContext<ShowPartitionsRequest>,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let ShowPartitionsRequest { collection_name, r#type, partition_names, .. } = &request.message;
        schema::check_collection(collection_name)?;
        if *r#type == i32::from(ShowType::InMemory) {
            partition_names.iter().try_for_each(|name| schema::check_partition(name.trim()))?;
        }
        self.catalog.show_partitions(request, LookupScope::Existing).await
    }

    pub(super) async fn create_alias(&self, request: &CallContext<CreateAliasRequest>) -> Result<(), CallError> {
        let CreateAliasRequest { db_name, collection_name, alias, .. } = &request.message;
        let collection_name = self.resolve_alias_target(request, db_name, alias, collection_name).await?;
        let message = CreateAliasRequest { collection_name, ..request.message.clone() };
        self.catalog.create_alias(&request.with_message(message)).await
    }

    pub(super) async fn alter_alias(&self, request: &CallContext<AlterAliasRequest>) -> Result<(), CallError> {
        let AlterAliasRequest { db_name, collection_name, alias, .. } = &request.message;
        let collection_name = self.resolve_alias_target(request, db_name, alias, collection_name).await?;
        let message = AlterAliasRequest { collection_name, ..request.message.clone() };
        self.querycoord.wake_for_alias(request).await?;
        self.catalog.alter_alias(&request.with_message(message)).await
    }

    /// Validates both names and returns the real collection name, because `collection` may itself be an alias.
    async fn resolve_alias_target<T>(
        &self,
        request: &CallContext<T>,
        database: &str,
        alias: &str,
        collection: &str,
    ) -> Result<String, CallError> {
        schema::check_alias(alias)?;
        schema::check_collection(collection)?;
        self.resolve_name(request, database, collection).await
    }

    /// Resolves an alias to its collection name. An unknown name is returned unchanged for RootCoord to report.
    async fn resolve_name<T>(
        &self,
        request: &CallContext<T>,
        database: &str,
        collection: &str,
    ) -> Result<String, CallError> {
        match self.catalog.get_collection(&request.call, request.database(database), collection).await {
            Ok(row) => Ok(row.name),
            Err(CallError::Retry(error)) => Err(CallError::Retry(error)),
            Err(_) => Ok(collection.to_owned()),
        }
    }

    pub(super) async fn describe_alias(
        &self,
        request: &CallContext<DescribeAliasRequest>,
    ) -> Result<DescribeAliasResponse, CallError> {
        schema::check_alias(&request.message.alias)?;
        self.catalog.describe_alias(request).await
    }

    pub(super) async fn list_aliases(
        &self,
        request: &CallContext<ListAliasesRequest>,
    ) -> Result<ListAliasesResponse, CallError> {
        let ListAliasesRequest { db_name, collection_name, .. } = &request.message;
        if collection_name.is_empty() {
            return self.catalog.list_aliases(request).await;
        }
        schema::check_collection(collection_name)?;
        let collection_name = self.resolve_name(request, db_name, collection_name).await?;
        let message = ListAliasesRequest { collection_name, ..request.message.clone() };
        self.catalog.list_aliases(&request.with_message(message)).await
    }

    pub(super) async fn create_index(&self, request: &CallContext<CreateIndexRequest>) -> Result<(), CallError> {
        self.catalog.check_new_name("index", &request.message.index_name)?;
        self.datacoord.create_index(request).await
    }

    pub(super) async fn create_resource_group(
        &self,
        request: &CallContext<CreateResourceGroupRequest>,
    ) -> Result<(), CallError> {
        self.catalog.check_new_name("resource group", &request.message.resource_group)?;
        self.querycoord.create_group_checked(request).await
    }

    pub(super) async fn alter_database(&self, request: &CallContext<AlterDatabaseRequest>) -> Result<(), CallError> {
        let AlterDatabaseRequest { db_name, properties, delete_keys, .. } = &request.message;
        // True if the request ends replication, which Roost does not support.
        if schema::check_database_alteration(properties)? {
            self.catalog.require_database(&request.call, request.database(db_name)).await?;
            return Err(schema::replication_disabled_error().into());
        }
        let group_check = self.check_groups(request, properties, "database.resource_groups").await;
        self.catalog.unless_committed(&request.call, group_check).await?;
        self.catalog.alter_database(&request.call, db_name, properties, delete_keys).await
    }
}

/// Mimics a Milvus proxy, which calls DescribeCollection before a schema change and returns that call's error.
fn to_describe_error(error: CallError) -> CallError {
    error.map(|error| match error {
        Rejection::CollectionNotFound { database, collection } => {
            Rejection::DescribedCollectionNotFound { database, collection }
        }
        other => other,
    })
}
