//! The catalog of databases and their objects, served to clients and Milvus components. This file defines [`Catalog`]
//! and its shared helpers; the operations for each kind of object have their own file.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_collection;
use roost_cluster::metastore::Metastore;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::nodes::VersionGate;
use roost_milvus::nodes::milvus_channel::MilvusCluster;
use roost_milvus::schema::collect_analyzers;
use roost_querycoord::validate_analyzers;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::rootcoord::{AllocIdRequest, AllocIdResponse};
use roost_state_machine::pb::schema::FieldSchema;
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::{AllocId, Reply};

use super::cache::MetadataCache;

/// Maximum number of ids in one AllocID request. Milvus' allocators request 200,000 at a time.
const IDS_PER_REQUEST_MAX: u32 = 1 << 24;

/// RootCoord's operations on the replicated state.
pub struct Catalog {
    pub(super) metastore: Metastore,
    pub(super) cache: Arc<MetadataCache>,
    cluster: MilvusCluster,
    pub(super) allocated_ids: Counter,
}

impl Catalog {
    pub fn new(metastore: Metastore, cache: Arc<MetadataCache>, cluster: &MilvusCluster) -> Arc<Self> {
        Arc::new(Catalog { metastore, cache, cluster: cluster.clone(), allocated_ids: Counter::default() })
    }

    /// Returns the Milvus version reported to clients. Needs no quorum, because clients use it as a connection test.
    pub fn milvus_version(&self) -> Result<String, CallError> {
        Ok(VersionGate::from_config(&self.metastore.config().milvus)
            .advertised_version(&self.metastore.local_view()?)?)
    }

    /// Must run on the leader. Returns the first of `count` consecutive ids.
    pub async fn allocate_ids(&self, request: &CallContext<AllocIdRequest>) -> Result<AllocIdResponse, CallError> {
        let count = request.message.count;
        if count == 0 || count > IDS_PER_REQUEST_MAX {
            let max = IDS_PER_REQUEST_MAX;
            return Err(Rejection::invalid(format!("cannot allocate {count} ids, 1 to {max} are possible")).into());
        }
        let id = self.metastore.propose(&request.call, AllocId { count }).await?.first;
        self.allocated_ids.inc_by(count.into());
        Ok(AllocIdResponse { status: Some(common::Status::default()), id, count })
    }

    /// Returns the collection with this name or alias, or an error if it does not exist.
    pub async fn get_collection(
        &self,
        call: &Call,
        database: &str,
        collection: &str,
    ) -> Result<store::Collection, CallError> {
        let view = self.metastore.view(call).await?;
        require_collection(&view, database, collection)
    }

    /// Returns the result of a pre-proposal check, unless an earlier attempt of the same call is already in the Raft
    /// log. That attempt may be what made the check fail, so its reply is returned instead.
    pub async fn unless_committed(&self, call: &Call, check: Result<(), CallError>) -> Result<(), CallError> {
        match check {
            Err(CallError::Rejected(reason)) => self.metastore.reject::<Reply>(call, reason).await.map(drop),
            other => other,
        }
    }

    /// Checks the name of a new object of this kind against `limits.max_name_bytes`.
    pub fn check_new_name(&self, kind: &str, name: &str) -> Result<(), Rejection> {
        roost_milvus::schema::check_name_len(kind, name, &self.metastore.config().limits)
    }

    /// Has a Milvus node validate the fields' analyzers. Must be called before any change that introduces fields.
    pub(super) async fn check_analyzers(&self, call: &Call, fields: &[FieldSchema]) -> Result<(), CallError> {
        validate_analyzers(&self.metastore, &self.cluster, call, collect_analyzers(fields)).await
    }

    pub async fn require_database(&self, call: &Call, database: &str) -> Result<(), CallError> {
        self.describe_database(call, database).await.map(drop)
    }
}
