//! The operator API for the catalog (`proto/roost/catalog.proto`): conditional DDL and collection inspection.

use std::io;
use std::sync::Arc;

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_collection;
use roost_cluster::method_table::ApiKind;
use roost_cluster::rpc::handler::{CallContext, service};
use roost_milvus::schema;
use roost_querycoord::collection_percent;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::catalog::{
    AlterCollectionRequest, CreateCollectionRequest, DropCollectionRequest, InspectCollectionRequest,
    InspectCollectionResponse, catalog_server,
};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store::{self, CollectionState};
use roost_state_machine::pb::{common, milvus};
use roost_state_machine::state::{View, default_load_fields};

use super::catalog::Catalog;
use super::{LookupScope, describe};

#[derive(Clone)]
pub struct CatalogService {
    pub catalog: Arc<Catalog>,
}

impl CatalogService {
    /// Must run on the leader.
    async fn create(&self, request: &CallContext<CreateCollectionRequest>) -> Result<(), CallError> {
        let args = request.message.clone();
        let message = milvus::CreateCollectionRequest {
            db_name: args.db_name,
            collection_name: args.collection_name,
            schema: args.schema,
            shards_num: args.shards_num,
            consistency_level: args.consistency_level,
            properties: args.properties,
            num_partitions: args.num_partitions,
            ..Default::default()
        };
        self.catalog
            .create_collection_at(&request.with_message(message), args.if_revision, schema::RequestOrigin::Client)
            .await
    }

    /// Must run on the leader.
    async fn alter(&self, request: &CallContext<AlterCollectionRequest>) -> Result<(), CallError> {
        let AlterCollectionRequest { db_name, collection_name, if_revision, properties, delete_keys } =
            request.message.clone();
        schema::check_collection(&collection_name)?;
        let message =
            milvus::AlterCollectionRequest { db_name, collection_name, properties, delete_keys, ..Default::default() };
        let request = request.with_message(message);
        self.catalog.unless_committed(&request.call, self.catalog.check_alteration(&request).await).await?;
        self.catalog.alter_collection_at(&request, if_revision).await
    }

    /// Must run on the leader.
    async fn drop(&self, request: &CallContext<DropCollectionRequest>) -> Result<(), CallError> {
        let DropCollectionRequest { db_name, collection_name, if_revision } = request.message.clone();
        schema::check_collection(&collection_name)?;
        let message = milvus::DropCollectionRequest { db_name, collection_name, ..Default::default() };
        self.catalog.drop_collection_at(&request.with_message(message), if_revision).await
    }

    /// Finds the collection by name, or by id if the name is empty.
    async fn inspect(
        &self,
        request: &CallContext<InspectCollectionRequest>,
    ) -> Result<InspectCollectionResponse, CallError> {
        let InspectCollectionRequest { db_name, collection_name, collection_id: id } = &request.message;
        let by_id = collection_name.is_empty() && *id != 0;
        if !by_id {
            schema::check_collection(collection_name)?;
        }
        let view = self.catalog.metastore.view(&request.call).await?;
        let row = if by_id {
            LookupScope::AnyState.by_id(&view, *id)?.ok_or(Rejection::CollectionIdNotFound { id: *id })?
        } else {
            require_collection(&view, request.database(db_name), collection_name)?
        };
        // The database may already be dropped while its last collections still await garbage collection.
        let database = view.database_by_id(row.database_id)?.unwrap_or_default();
        let state = match row.state() {
            CollectionState::Created => "CollectionCreated",
            CollectionState::Dropping => "CollectionDropping",
        };
        let load = view.load(row.id)?.unwrap_or_default();
        let revision = row.revision();
        let load_percent = collection_percent(&view, row.id)?;
        let indexes = view.indexes(row.id)?.into_iter().map(|index| index.name).collect();
        Ok(InspectCollectionResponse {
            created_by: row.created_by.clone(),
            idle: view.serving(row.id)?.is_idle(),
            loaded_partitions: loaded_partitions(&view, &row, &load)?,
            loaded_fields: loaded_fields(&row.decoded_schema()?, &load),
            status: Some(common::Status::default()),
            description: Some(describe::collection(&view, row, &database)?),
            revision,
            state: state.to_owned(),
            load_percent,
            replicas: u32::try_from(load.replicas.len()).unwrap_or(u32::MAX),
            resource_groups: load.replicas.into_iter().map(|replica| replica.resource_group).collect(),
            indexes,
        })
    }
}

/// Returns no names if all partitions are loaded, or none.
fn loaded_partitions(view: &View<'_>, row: &store::Collection, load: &store::Load) -> io::Result<Vec<String>> {
    if [0, row.partitions].contains(&load.loaded_count(row.partitions)) {
        return Ok(Vec::new());
    }
    let loaded = view.partitions_of(row)?.into_iter().filter(|partition| load.includes(partition.id));
    Ok(loaded.map(|partition| partition.name).collect())
}

/// Returns no names if all fields are loaded, or none.
fn loaded_fields(schema: &CollectionSchema, load: &store::Load) -> Vec<String> {
    if default_load_fields(schema).all(|field| load.fields.contains(&field.field_id)) {
        return Vec::new();
    }
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let loaded = schema.fields.iter().chain(members).filter(|field| load.fields.contains(&field.field_id));
    loaded.map(|field| field.name.clone()).collect()
}

service! {
    impl catalog_server::Catalog for CatalogService;
    name = "roost.catalog.v1.Catalog";
    api = ApiKind::Internal;

    create_collection(CreateCollectionRequest) -> common::Status:
        write("CreateCollection") => |this, request| this.create(request);
    alter_collection(AlterCollectionRequest) -> common::Status:
        write("AlterCollection") => |this, request| this.alter(request);
    drop_collection(DropCollectionRequest) -> common::Status:
        write("DropCollection") => |this, request| this.drop(request);
    inspect_collection(InspectCollectionRequest) -> InspectCollectionResponse:
        local("InspectCollection").unaudited().viewer() => |this, request| this.inspect(request);
}
