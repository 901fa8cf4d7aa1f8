//! The rules of Milvus' proxy for changes of the catalogue. They precede the rules of RootCoord, which the catalogue
//! applies for clients and for proxies.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::milvus::{
    AddCollectionFieldRequest, AddCollectionStructFieldRequest, AlterAliasRequest, AlterCollectionFieldRequest,
    AlterCollectionRequest, AlterCollectionSchemaRequest, AlterCollectionSchemaResponse, AlterDatabaseRequest,
    CreateAliasRequest, CreateIndexRequest, CreatePartitionRequest, CreateResourceGroupRequest, DescribeAliasRequest,
    DescribeAliasResponse, DropPartitionRequest, HasPartitionRequest, ListAliasesRequest, ListAliasesResponse,
    RenameCollectionRequest, ShowCollectionsRequest, ShowCollectionsResponse, ShowPartitionsRequest,
    ShowPartitionsResponse, ShowType, TruncateCollectionRequest, TruncateCollectionResponse,
};
use roost_core::rpc::handler::CallContext;
use roost_core::schema;
use roost_rootcoord::Lookup;

use super::Gateway;

impl Gateway {
    pub(super) async fn rename_collection(
        &self,
        asked: &CallContext<RenameCollectionRequest>,
    ) -> Result<(), CallError> {
        schema::collection_name(&asked.message.new_name)?;
        self.catalog.rename_collection(asked).await
    }

    pub(super) async fn truncate_collection(
        &self,
        asked: &CallContext<TruncateCollectionRequest>,
    ) -> Result<TruncateCollectionResponse, CallError> {
        schema::collection_name(&asked.message.collection_name)?;
        self.catalog.truncate_collection(asked, &self.querycoord).await
    }

    pub(super) async fn alter_collection(&self, asked: &CallContext<AlterCollectionRequest>) -> Result<(), CallError> {
        self.catalog.judged(&asked.call, self.catalog.check_alteration(asked).await).await?;
        let groups = self.check_groups(asked, &asked.message.properties, "collection.resource_groups").await;
        self.catalog.judged(&asked.call, groups).await?;
        self.catalog.alter_collection(asked).await
    }

    pub(super) async fn alter_collection_field(
        &self,
        asked: &CallContext<AlterCollectionFieldRequest>,
    ) -> Result<(), CallError> {
        let AlterCollectionFieldRequest { db_name, collection_name, .. } = &asked.message;
        let found = self.catalog.find(&asked.call, asked.database(db_name), collection_name).await;
        self.catalog.judged(&asked.call, found.map(|_| ())).await?;
        self.catalog.alter_collection_field(asked).await
    }

    pub(super) async fn add_collection_field(
        &self,
        asked: &CallContext<AddCollectionFieldRequest>,
    ) -> Result<(), CallError> {
        schema::collection_name(&asked.message.collection_name)?;
        self.catalog.add_collection_field(asked).await.map_err(undescribed)
    }

    pub(super) async fn add_collection_struct_field(
        &self,
        asked: &CallContext<AddCollectionStructFieldRequest>,
    ) -> Result<(), CallError> {
        schema::collection_name(&asked.message.collection_name)?;
        self.catalog.add_collection_struct_field(asked).await.map_err(undescribed)
    }

    pub(super) async fn alter_collection_schema(
        &self,
        asked: &CallContext<AlterCollectionSchemaRequest>,
    ) -> Result<AlterCollectionSchemaResponse, CallError> {
        schema::collection_name(&asked.message.collection_name)?;
        self.catalog.alter_collection_schema(asked).await.map_err(undescribed)
    }

    pub(super) async fn create_partition(&self, asked: &CallContext<CreatePartitionRequest>) -> Result<(), CallError> {
        let CreatePartitionRequest { db_name, collection_name, partition_name, .. } = &asked.message;
        let names = (asked.database(db_name), collection_name.as_str(), partition_name.as_str());
        let checked = self.may_change_partition(asked, names, "create").await;
        self.catalog.judged(&asked.call, checked.clone().map(drop)).await?;
        let partition_id = self.catalog.create_partition(asked).await?;
        // An earlier copy of this call succeeded, and the name of its collection is gone since.
        let Ok(collection_id) = checked else { return Ok(()) };
        self.querycoord.wait_for_partition(&asked.call, collection_id, partition_id).await
    }

    pub(super) async fn drop_partition(&self, asked: &CallContext<DropPartitionRequest>) -> Result<(), CallError> {
        let DropPartitionRequest { db_name, collection_name, partition_name, .. } = &asked.message;
        let names = (asked.database(db_name), collection_name.as_str(), partition_name.as_str());
        self.catalog.judged(&asked.call, self.may_change_partition(asked, names, "drop").await.map(drop)).await?;
        self.catalog.drop_partition(asked).await
    }

    /// Returns the collection's id. The partitions of a partition key are fixed.
    async fn may_change_partition<T>(
        &self,
        asked: &CallContext<T>,
        (database, collection, partition): (&str, &str, &str),
        what: &str,
    ) -> Result<i64, CallError> {
        schema::collection_name(collection)?;
        let row = self.catalog.find(&asked.call, database, collection).await?;
        if row.decoded_schema()?.fields.iter().any(|field| field.is_partition_key) {
            let detail = format!("disable {what} partition if partition key mode is used");
            return Err(Rejection::invalid(detail).into());
        }
        schema::partition_name(partition.trim())?;
        Ok(row.id)
    }

    pub(super) async fn has_partition(&self, asked: &CallContext<HasPartitionRequest>) -> Result<bool, CallError> {
        schema::collection_name(&asked.message.collection_name)?;
        schema::partition_name(asked.message.partition_name.trim())?;
        self.catalog.has_partition(asked).await
    }

    /// Names are checked only in a request for loaded collections.
    pub(super) async fn show_valid_collections(
        &self,
        asked: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let ShowCollectionsRequest { r#type, collection_names, .. } = &asked.message;
        if *r#type == i32::from(ShowType::InMemory) {
            collection_names.iter().try_for_each(|name| schema::collection_name(name))?;
        }
        self.catalog.show_collections(asked).await
    }

    pub(super) async fn show_partitions(
        &self,
        asked: &CallContext<ShowPartitionsRequest>,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let ShowPartitionsRequest { collection_name, r#type, partition_names, .. } = &asked.message;
        schema::collection_name(collection_name)?;
        if *r#type == i32::from(ShowType::InMemory) {
            partition_names.iter().try_for_each(|name| schema::partition_name(name.trim()))?;
        }
        self.catalog.show_partitions(asked, Lookup::Existing).await
    }

    pub(super) async fn create_alias(&self, asked: &CallContext<CreateAliasRequest>) -> Result<(), CallError> {
        let CreateAliasRequest { db_name, collection_name, alias, .. } = &asked.message;
        let collection_name = self.aliased(asked, db_name, alias, collection_name).await?;
        let message = CreateAliasRequest { collection_name, ..asked.message.clone() };
        self.catalog.create_alias(&asked.about(message)).await
    }

    pub(super) async fn alter_alias(&self, asked: &CallContext<AlterAliasRequest>) -> Result<(), CallError> {
        let AlterAliasRequest { db_name, collection_name, alias, .. } = &asked.message;
        let collection_name = self.aliased(asked, db_name, alias, collection_name).await?;
        let message = AlterAliasRequest { collection_name, ..asked.message.clone() };
        self.catalog.alter_alias(&asked.about(message)).await
    }

    /// Checks both names, and returns the collection's own name if the request names it by an alias.
    async fn aliased<T>(
        &self,
        asked: &CallContext<T>,
        database: &str,
        alias: &str,
        collection: &str,
    ) -> Result<String, CallError> {
        schema::alias_name(alias)?;
        schema::collection_name(collection)?;
        self.own_name(asked, database, collection).await
    }

    /// Returns the name itself if there is no such collection, which RootCoord then reports.
    async fn own_name<T>(&self, asked: &CallContext<T>, database: &str, collection: &str) -> Result<String, CallError> {
        match self.catalog.find(&asked.call, asked.database(database), collection).await {
            Ok(row) => Ok(row.name),
            Err(CallError::Retry(error)) => Err(CallError::Retry(error)),
            Err(_) => Ok(collection.to_owned()),
        }
    }

    pub(super) async fn describe_alias(
        &self,
        asked: &CallContext<DescribeAliasRequest>,
    ) -> Result<DescribeAliasResponse, CallError> {
        schema::alias_name(&asked.message.alias)?;
        self.catalog.describe_alias(asked).await
    }

    pub(super) async fn list_aliases(
        &self,
        asked: &CallContext<ListAliasesRequest>,
    ) -> Result<ListAliasesResponse, CallError> {
        let ListAliasesRequest { db_name, collection_name, .. } = &asked.message;
        if collection_name.is_empty() {
            return self.catalog.list_aliases(asked).await;
        }
        schema::collection_name(collection_name)?;
        let collection_name = self.own_name(asked, db_name, collection_name).await?;
        let message = ListAliasesRequest { collection_name, ..asked.message.clone() };
        self.catalog.list_aliases(&asked.about(message)).await
    }

    pub(super) async fn create_index(&self, asked: &CallContext<CreateIndexRequest>) -> Result<(), CallError> {
        self.catalog.check_new_name("index", &asked.message.index_name)?;
        self.datacoord.create_index(asked).await
    }

    pub(super) async fn create_resource_group(
        &self,
        asked: &CallContext<CreateResourceGroupRequest>,
    ) -> Result<(), CallError> {
        self.catalog.check_new_name("resource group", &asked.message.resource_group)?;
        self.querycoord.create_named_group(asked).await
    }

    pub(super) async fn alter_database(&self, asked: &CallContext<AlterDatabaseRequest>) -> Result<(), CallError> {
        let AlterDatabaseRequest { db_name, properties, delete_keys, .. } = &asked.message;
        if schema::check_database_alteration(properties)? {
            self.catalog.require_database(&asked.call, asked.database(db_name)).await?;
            return Err(schema::database_without_replication().into());
        }
        let groups = self.check_groups(asked, properties, "database.resource_groups").await;
        self.catalog.judged(&asked.call, groups).await?;
        self.catalog.alter_database(&asked.call, db_name, properties, delete_keys).await
    }
}

/// Before it changes a schema, a proxy describes the collection, and returns the error of the description.
fn undescribed(error: CallError) -> CallError {
    error.map(|refusal| match refusal {
        Rejection::CollectionNotFound { database, collection } => {
            Rejection::CollectionNotDescribed { database, collection }
        }
        other => other,
    })
}
