//! The operator's calls for the catalogue (`proto/roost/catalog.proto`): conditional changes, and all data of one
//! collection.

use std::sync::Arc;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::named_collection;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::error::Rejection;
use roost_core::pb::catalog::{
    AlterCollectionRequest, CreateCollectionRequest, DropCollectionRequest, InspectCollectionRequest,
    InspectCollectionResponse, catalog_server,
};
use roost_core::pb::store::CollectionState;
use roost_core::pb::{common, milvus};
use roost_core::rpc::handler::{CallContext, handlers};
use roost_core::schema;
use roost_querycoord::collection_percent;

use super::catalog::Catalog;
use super::{Lookup, describe};

#[derive(Clone)]
pub struct CatalogService {
    pub catalog: Arc<Catalog>,
}

impl CatalogService {
    /// Must run on the leader.
    async fn create(&self, asked: &CallContext<CreateCollectionRequest>) -> Result<(), CallError> {
        let wanted = asked.message.clone();
        let request = milvus::CreateCollectionRequest {
            db_name: wanted.db_name,
            collection_name: wanted.collection_name,
            schema: wanted.schema,
            shards_num: wanted.shards_num,
            consistency_level: wanted.consistency_level,
            properties: wanted.properties,
            num_partitions: wanted.num_partitions,
            ..Default::default()
        };
        self.catalog.create_collection_at(&asked.about(request), wanted.if_revision, schema::Origin::Client).await
    }

    /// Must run on the leader.
    async fn alter(&self, asked: &CallContext<AlterCollectionRequest>) -> Result<(), CallError> {
        let AlterCollectionRequest { db_name, collection_name, if_revision, properties, delete_keys } =
            asked.message.clone();
        schema::collection_name(&collection_name)?;
        let request =
            milvus::AlterCollectionRequest { db_name, collection_name, properties, delete_keys, ..Default::default() };
        let asked = asked.about(request);
        self.catalog.judged(&asked.call, self.catalog.check_alteration(&asked).await).await?;
        self.catalog.alter_collection_at(&asked, if_revision).await
    }

    /// Must run on the leader.
    async fn drop(&self, asked: &CallContext<DropCollectionRequest>) -> Result<(), CallError> {
        let DropCollectionRequest { db_name, collection_name, if_revision } = asked.message.clone();
        schema::collection_name(&collection_name)?;
        let request = milvus::DropCollectionRequest { db_name, collection_name, ..Default::default() };
        self.catalog.drop_collection_at(&asked.about(request), if_revision).await
    }

    /// Finds the collection by name, or by id if the name is empty.
    async fn inspect(
        &self,
        asked: &CallContext<InspectCollectionRequest>,
    ) -> Result<InspectCollectionResponse, CallError> {
        let InspectCollectionRequest { db_name, collection_name, collection_id: id } = &asked.message;
        let by_id = collection_name.is_empty() && *id != 0;
        if !by_id {
            schema::collection_name(collection_name)?;
        }
        let view = self.catalog.metastore.view(&asked.call).await?;
        let row = match by_id {
            true => Lookup::AnyState.by_id(&view, *id)?.ok_or(Rejection::CollectionIdNotFound { id: *id })?,
            false => named_collection(&view, asked.database(db_name), collection_name)?,
        };
        // A database can be dropped while data of its last collections is left.
        let database = view.database_by_id(row.database_id)?.unwrap_or_default();
        let state = match row.state() {
            CollectionState::Created => "CollectionCreated",
            CollectionState::Dropping => "CollectionDropping",
        };
        let load = view.load(row.id)?;
        let (revision, load_percent) = (row.revision(), collection_percent(&view, row.id)?);
        let indexes = view.indexes(row.id)?.into_iter().map(|index| index.name).collect();
        Ok(InspectCollectionResponse {
            created_by: row.created_by.clone(),
            status: Some(common::Status::default()),
            description: Some(describe::collection(&view, row, &database)?),
            revision,
            state: state.to_owned(),
            load_percent,
            replicas: load.map_or(0, |load| u32::try_from(load.replicas.len()).unwrap_or(u32::MAX)),
            indexes,
        })
    }
}

impl CatalogService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.catalog.v1.Catalog",
        api: Api::Internal,
        rows: &[
            Row::log("CreateCollection"),
            Row::log("AlterCollection"),
            Row::log("DropCollection"),
            Row::here("InspectCollection").unaudited().viewer(),
        ],
    };
}

#[tonic::async_trait]
impl catalog_server::Catalog for CatalogService {
    handlers! {
        create_collection(CreateCollectionRequest) -> common::Status = |this, asked| this.create(asked);
        alter_collection(AlterCollectionRequest) -> common::Status = |this, asked| this.alter(asked);
        drop_collection(DropCollectionRequest) -> common::Status = |this, asked| this.drop(asked);
        inspect_collection(InspectCollectionRequest) -> InspectCollectionResponse =
            |this, asked| this.inspect(asked);
    }
}
