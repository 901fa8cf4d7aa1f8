//! Handles load requests: resolves the partitions and fields to load, and the resource group of each replica. A call
//! returns once the request is committed, and the caller then polls the progress.

use std::collections::BTreeMap;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::LoadPriority;
use roost_state_machine::pb::milvus::{LoadCollectionRequest, LoadPartitionsRequest};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::{query, store};
use roost_state_machine::state::catalog::vector::is_vector_field;
use roost_state_machine::state::serving::load::{LoadNumberedCollection, LoadNumberedPartitions, allowed_groups};
use roost_state_machine::state::{ClusterReplicas, LoadCollection, LoadPartitions, LoadSettings, View};

use super::progress::{LoadProgress, partition_ids};
use super::{QueryCoord, capacity, fields};

/// A validated load request.
struct LoadSpec {
    collection_id: i64,
    /// `None` means all partitions, including those that are created later.
    partitions: Option<Vec<i64>>,
    fields: Vec<i64>,
    /// The resource group of each replica.
    replicas: Vec<String>,
    /// Whether the request specified the replica count. The `Numbered*` commands record this.
    explicit: bool,
    /// A refresh leaves the load unchanged and only picks up new data, for example from an import.
    refresh: bool,
}

impl QueryCoord {
    /// Loads a collection, or changes the parameters of a loaded one. Idempotent. Must run on the leader.
    pub async fn load_collection(&self, request: &CallContext<LoadCollectionRequest>) -> Result<(), CallError> {
        let LoadCollectionRequest { db_name, collection_name, load_fields, .. } = &request.message;
        schema::check_collection(collection_name)?;
        let lookup = self.read_collection(request, db_name, collection_name, |view, row| {
            let schema = row.decoded_schema()?;
            let fields = fields::select_by_name(&schema, load_fields, request.message.skip_load_dynamic_field)?;
            check_indexes(&schema, &fields, &view.indexes(row.id)?, collection_name)?;
            Ok((row.id, fields))
        });
        let (collection_id, load_fields) = lookup.await?;
        let by_id = query::LoadCollectionRequest {
            collection_id,
            load_fields,
            replica_number: request.message.replica_number,
            resource_groups: request.message.resource_groups.clone(),
            refresh: request.message.refresh,
            priority: parse_priority(&request.message.load_params).into(),
            ..query::LoadCollectionRequest::default()
        };
        self.load_collection_by_id(&request.with_message(by_id)).await.map_err(|failure| match failure {
            CallError::Rejected(reason) => reason.context("call query coordinator LoadCollection").into(),
            other => other,
        })
    }

    /// Loads partitions in addition to those already loaded. Must run on the leader.
    pub async fn load_partitions(&self, request: &CallContext<LoadPartitionsRequest>) -> Result<(), CallError> {
        let LoadPartitionsRequest { db_name, collection_name, load_fields, partition_names, .. } = &request.message;
        schema::check_collection(collection_name)?;
        let lookup = self.read_collection(request, db_name, collection_name, |view, row| {
            let schema = row.decoded_schema()?;
            if schema.fields.iter().any(|field| field.is_partition_key) {
                return Err(Rejection::invalid("disable load partitions if partition key mode is used").into());
            }
            let fields = fields::select_by_name(&schema, load_fields, request.message.skip_load_dynamic_field)?;
            check_indexes(&schema, &fields, &view.indexes(row.id)?, collection_name)?;
            let config = self.metastore.config();
            let partitions = partition_ids(view, row.id, partition_names, &config.milvus.default_partition_name)?;
            if partitions.is_empty() {
                return Err(Rejection::invalid("failed to load partition, due to no partition specified").into());
            }
            Ok((row.id, fields, partitions))
        });
        let (collection_id, load_fields, partition_i_ds) = lookup.await?;
        let by_id = query::LoadPartitionsRequest {
            collection_id,
            partition_i_ds,
            load_fields,
            replica_number: request.message.replica_number,
            resource_groups: request.message.resource_groups.clone(),
            refresh: request.message.refresh,
            priority: parse_priority(&request.message.load_params).into(),
            ..query::LoadPartitionsRequest::default()
        };
        self.load_partitions_by_id(&request.with_message(by_id)).await
    }

    /// Like [`QueryCoord::load_collection`], for a request that a proxy has already validated.
    pub(super) async fn load_collection_by_id(
        &self,
        request: &CallContext<query::LoadCollectionRequest>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        let cluster = self.metastore.config().query.cluster_replicas();
        let spec = self.read_collection_by_id(request, message.collection_id, |view, row| {
            let fields = fields::select_by_id(&row.decoded_schema()?, &message.load_fields);
            let groups = (message.replica_number, message.resource_groups.as_slice());
            build_spec(view, &cluster, &row, None, fields, groups, message.refresh)
        });
        self.load(&request.call, spec.await?, message.priority()).await
    }

    pub(super) async fn load_partitions_by_id(
        &self,
        request: &CallContext<query::LoadPartitionsRequest>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        let cluster = self.metastore.config().query.cluster_replicas();
        let spec = self.read_collection_by_id(request, message.collection_id, |view, row| {
            let fields = fields::select_by_id(&row.decoded_schema()?, &message.load_fields);
            let groups = (message.replica_number, message.resource_groups.as_slice());
            build_spec(view, &cluster, &row, Some(message.partition_i_ds.clone()), fields, groups, message.refresh)
        });
        self.load(&request.call, spec.await?, message.priority()).await
    }

    async fn load(&self, call: &Call, spec: LoadSpec, priority: LoadPriority) -> Result<(), CallError> {
        self.load_requests.count(self.begin_load(call, spec, priority)).await
    }

    async fn begin_load(&self, call: &Call, spec: LoadSpec, priority: LoadPriority) -> Result<(), CallError> {
        let LoadSpec { collection_id, partitions, fields, replicas, explicit, refresh } = spec;
        if refresh {
            return self.refresh(call, collection_id).await;
        }
        self.serving.cache.set_priority(collection_id, priority);
        self.serving.cache.set_abort_reason(collection_id, None);
        let ts = self.metastore.timestamp(call).await?;
        match partitions {
            None => {
                let load = LoadCollection { collection_id, fields, replicas, ts };
                if explicit {
                    self.metastore.propose(call, LoadNumberedCollection { load }).await?;
                } else {
                    self.metastore.propose(call, load).await?;
                }
            }
            Some(partitions) => {
                let load = LoadPartitions { collection_id, partitions, fields, replicas, ts };
                if explicit {
                    self.metastore.propose(call, LoadNumberedPartitions { load }).await?;
                } else {
                    self.metastore.propose(call, load).await?;
                }
            }
        }
        if self.metastore.local_view()?.serving(collection_id)?.is_idle() {
            // If the term has ended, the next search wakes it.
            _ = self.wake(collection_id).await;
        }
        Ok(())
    }
}

/// Parses the load priority as a proxy does: any value other than `low` means high.
fn parse_priority(params: &BTreeMap<String, String>) -> LoadPriority {
    if params.get("load_priority").is_some_and(|value| value == "low") { LoadPriority::Low } else { LoadPriority::High }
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
    let unindexed = schema.fields.iter().chain(members).filter(|field| {
        let is_indexed = indexes.iter().any(|index| index.field_id == field.field_id);
        fields.contains(&field.field_id) && is_vector_field(field) && !is_indexed
    });
    let unindexed: Vec<&str> = unindexed.map(|field| field.name.as_str()).collect();
    if unindexed.is_empty() {
        return Ok(());
    }
    let detail = format!("there is no vector index on field: [{}], please create index firstly", unindexed.join(" "));
    Err(Rejection::invalid(detail))
}

/// Validates a load request, running the checks in the same order as Milvus.
fn build_spec(
    view: &View<'_>,
    cluster: &ClusterReplicas,
    row: &store::Collection,
    partitions: Option<Vec<i64>>,
    fields: Vec<i64>,
    (count, groups): (i32, &[String]),
    refresh: bool,
) -> Result<LoadSpec, CallError> {
    let progress = LoadProgress::read(view, row.id)?;
    if refresh {
        let detail = match progress.map(|progress| progress.percent()) {
            Some(100) => {
                let replicas = Vec::new();
                return Ok(LoadSpec { collection_id: row.id, partitions, fields, replicas, explicit: false, refresh });
            }
            Some(_) => "collection not fully loaded".to_owned(),
            None => String::new(),
        };
        return Err(Rejection::CollectionNotLoaded { collection: row.id.to_string(), detail }.into());
    }
    let database = view.database_by_id(row.database_id)?.unwrap_or_default();
    let replicas = replica_groups(count, groups, row, &database, cluster)?;
    let replicas = allowed_groups::place(view.as_ref(), &database, replicas, cluster)?;
    capacity::check(view, &replicas, progress.is_none() || partitions.is_some())?;
    let explicit = count > 0 && !cluster.is_forced();
    Ok(LoadSpec { collection_id: row.id, partitions, fields, replicas, explicit, refresh })
}

/// Returns the resource group of each replica.
pub(super) fn replica_groups(
    count: i32,
    groups: &[String],
    row: &store::Collection,
    database: &store::Database,
    cluster: &ClusterReplicas,
) -> Result<Vec<String>, Rejection> {
    let requested = LoadSettings { replicas: count.max(0), groups: groups.to_vec() };
    let settings = cluster.effective(requested, row, database);
    settings.check_names()?;
    settings.resolve(&[])
}
