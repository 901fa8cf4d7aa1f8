//! Load requests: the partitions and fields to load, and the resource group of each replica. A call returns when the
//! request is committed. Callers then poll the progress.

use std::collections::BTreeMap;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::common::LoadPriority;
use roost_core::pb::milvus::{LoadCollectionRequest, LoadPartitionsRequest};
use roost_core::pb::schema::CollectionSchema;
use roost_core::pb::{query, store};
use roost_core::rpc::handler::CallContext;
use roost_core::schema;
use roost_core::state::vector::is_vector_field;
use roost_core::state::{
    ClusterReplicas, Command, LoadCollection, LoadCommand, LoadPartitions, LoadReply, LoadSettings, Reply, View,
};

use super::progress::{Progress, partition_ids};
use super::{QueryCoord, fields, room};

/// The first apply version that records whether a request has named the number of replicas.
const NUMBERED_SINCE: u32 = 10;

/// A validated load request.
struct LoadSpec {
    collection_id: i64,
    /// `None` means all partitions, including those that are created later.
    partitions: Option<Vec<i64>>,
    fields: Vec<i64>,
    replicas: Vec<String>,
    /// Whether the number of replicas is the caller's own choice.
    numbered: bool,
    /// Changes nothing, but waits until new data, for example from an import, is loaded.
    refresh: bool,
}

impl QueryCoord {
    /// Loads a collection, or changes the parameters of a loaded one. No change is a success. Must run on the leader.
    pub async fn load_collection(&self, asked: &CallContext<LoadCollectionRequest>) -> Result<(), CallError> {
        let LoadCollectionRequest { db_name, collection_name, load_fields, .. } = &asked.message;
        schema::collection_name(collection_name)?;
        let found = self.read_collection(asked, db_name, collection_name, |view, row| {
            let schema = row.decoded_schema()?;
            let fields = fields::to_load(&schema, load_fields, asked.message.skip_load_dynamic_field)?;
            check_indexes(&schema, &fields, &view.indexes(row.id)?, collection_name)?;
            Ok((row.id, fields))
        });
        let (collection_id, load_fields) = found.await?;
        let by_id = query::LoadCollectionRequest {
            collection_id,
            load_fields,
            replica_number: asked.message.replica_number,
            resource_groups: asked.message.resource_groups.clone(),
            refresh: asked.message.refresh,
            priority: priority(&asked.message.load_params).into(),
            ..query::LoadCollectionRequest::default()
        };
        self.load_collection_by_id(&asked.about(by_id)).await.map_err(|failure| match failure {
            CallError::Rejected(why) => why.within("call query coordinator LoadCollection").into(),
            other => other,
        })
    }

    /// Loads partitions in addition to those already loaded. Must run on the leader.
    pub async fn load_partitions(&self, asked: &CallContext<LoadPartitionsRequest>) -> Result<(), CallError> {
        let LoadPartitionsRequest { db_name, collection_name, load_fields, partition_names, .. } = &asked.message;
        schema::collection_name(collection_name)?;
        let found = self.read_collection(asked, db_name, collection_name, |view, row| {
            let schema = row.decoded_schema()?;
            if schema.fields.iter().any(|field| field.is_partition_key) {
                return Err(Rejection::invalid("disable load partitions if partition key mode is used").into());
            }
            let fields = fields::to_load(&schema, load_fields, asked.message.skip_load_dynamic_field)?;
            check_indexes(&schema, &fields, &view.indexes(row.id)?, collection_name)?;
            let config = self.metastore.config();
            let partitions = partition_ids(view, row.id, partition_names, &config.milvus.default_partition_name)?;
            if partitions.is_empty() {
                return Err(Rejection::invalid("failed to load partition, due to no partition specified").into());
            }
            Ok((row.id, fields, partitions))
        });
        let (collection_id, load_fields, partition_i_ds) = found.await?;
        let by_id = query::LoadPartitionsRequest {
            collection_id,
            partition_i_ds,
            load_fields,
            replica_number: asked.message.replica_number,
            resource_groups: asked.message.resource_groups.clone(),
            refresh: asked.message.refresh,
            priority: priority(&asked.message.load_params).into(),
            ..query::LoadPartitionsRequest::default()
        };
        self.load_partitions_by_id(&asked.about(by_id)).await
    }

    /// Works like [`QueryCoord::load_collection`], after the checks of a proxy.
    pub(super) async fn load_collection_by_id(
        &self,
        asked: &CallContext<query::LoadCollectionRequest>,
    ) -> Result<(), CallError> {
        let request = &asked.message;
        let cluster = self.metastore.config().query.cluster_replicas();
        let load_spec = self.read_collection_by_id(asked, request.collection_id, |view, row| {
            let fields = fields::by_id(&row.decoded_schema()?, &request.load_fields);
            let groups = (request.replica_number, request.resource_groups.as_slice());
            load_spec(view, &cluster, &row, None, fields, groups, request.refresh)
        });
        self.load(&asked.call, load_spec.await?, request.priority()).await
    }

    pub(super) async fn load_partitions_by_id(
        &self,
        asked: &CallContext<query::LoadPartitionsRequest>,
    ) -> Result<(), CallError> {
        let request = &asked.message;
        let cluster = self.metastore.config().query.cluster_replicas();
        let load_spec = self.read_collection_by_id(asked, request.collection_id, |view, row| {
            let fields = fields::by_id(&row.decoded_schema()?, &request.load_fields);
            let groups = (request.replica_number, request.resource_groups.as_slice());
            load_spec(view, &cluster, &row, Some(request.partition_i_ds.clone()), fields, groups, request.refresh)
        });
        self.load(&asked.call, load_spec.await?, request.priority()).await
    }

    async fn load(&self, call: &Call, load_spec: LoadSpec, priority: LoadPriority) -> Result<(), CallError> {
        self.load_requests.count(self.begin_load(call, load_spec, priority)).await
    }

    async fn begin_load(&self, call: &Call, load_spec: LoadSpec, priority: LoadPriority) -> Result<(), CallError> {
        let LoadSpec { collection_id, partitions, fields, replicas, numbered, refresh } = load_spec;
        if refresh {
            return self.refresh(call, collection_id).await;
        }
        self.serving.board.set_priority(collection_id, priority);
        self.serving.board.set_abandoned(collection_id, None);
        let ts = self.metastore.timestamp(call).await?;
        let command = match partitions {
            None => {
                let load = LoadCollection { collection_id, fields, replicas, ts };
                if numbered { LoadCommand::NumberedCollection(load) } else { LoadCommand::Collection(load) }
            }
            Some(partitions) => {
                let load = LoadPartitions { collection_id, partitions, fields, replicas, ts };
                if numbered { LoadCommand::NumberedPartitions(load) } else { LoadCommand::Partitions(load) }
            }
        };
        let done = reply!(Reply::Load(LoadReply::Loaded { .. }) => ());
        self.metastore.propose(call, Command::Load(command), done).await
    }
}

/// Reads a client's priority as a proxy does: every word but `low` means high.
fn priority(params: &BTreeMap<String, String>) -> LoadPriority {
    if params.get("load_priority").is_some_and(|word| word == "low") { LoadPriority::Low } else { LoadPriority::High }
}

/// Checks that every vector field to load has an index, as proxies do before they send a load request.
fn check_indexes(
    schema: &CollectionSchema,
    fields: &[i64],
    indexes: &[store::Index],
    collection: &str,
) -> Result<(), Rejection> {
    if indexes.is_empty() {
        return Err(Rejection::CollectionWithoutIndex { collection: collection.to_owned() });
    }
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let bare = schema.fields.iter().chain(members).filter(|field| {
        let is_indexed = indexes.iter().any(|index| index.field_id == field.field_id);
        fields.contains(&field.field_id) && is_vector_field(field) && !is_indexed
    });
    let bare: Vec<&str> = bare.map(|field| field.name.as_str()).collect();
    if bare.is_empty() {
        return Ok(());
    }
    let detail = format!("there is no vector index on field: [{}], please create index firstly", bare.join(" "));
    Err(Rejection::invalid(detail))
}

/// Validates a load request in Milvus' order.
fn load_spec(
    view: &View<'_>,
    cluster: &ClusterReplicas,
    row: &store::Collection,
    partitions: Option<Vec<i64>>,
    fields: Vec<i64>,
    (number, groups): (i32, &[String]),
    refresh: bool,
) -> Result<LoadSpec, CallError> {
    let progress = Progress::read(view, row.id)?;
    if refresh {
        let detail = match progress.map(|progress| progress.collection()) {
            Some(100) => {
                let replicas = Vec::new();
                return Ok(LoadSpec { collection_id: row.id, partitions, fields, replicas, numbered: false, refresh });
            }
            Some(_) => "collection not fully loaded".to_owned(),
            None => String::new(),
        };
        return Err(Rejection::CollectionNotLoaded { collection: row.id.to_string(), detail }.into());
    }
    let database = view.database_by_id(row.database_id)?.unwrap_or_default();
    let replicas = replicas(number, groups, row, &database, cluster)?;
    room::check(view, &replicas, progress.is_none() || partitions.is_some())?;
    let numbered = number > 0 && !cluster.overrides() && view.apply_version()? >= NUMBERED_SINCE;
    Ok(LoadSpec { collection_id: row.id, partitions, fields, replicas, numbered, refresh })
}

/// Returns the resource group of each replica.
pub(super) fn replicas(
    number: i32,
    groups: &[String],
    row: &store::Collection,
    database: &store::Database,
    cluster: &ClusterReplicas,
) -> Result<Vec<String>, Rejection> {
    let given = LoadSettings { replicas: number.max(0), groups: groups.to_vec() };
    let chosen = cluster.choose(given, row, database);
    chosen.check_names()?;
    chosen.resolve(&[])
}
