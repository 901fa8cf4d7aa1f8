//! The catalog of databases and their objects, for clients and for Milvus' processes. Each kind of object has a file
//! with its part of [`Catalog`]; this file contains the shared part.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::{existing, named_collection};
use roost_core::cluster::metastore::{Metastore, reply};
use roost_core::error::Rejection;
use roost_core::nodes::VersionGate;
use roost_core::nodes::milvus_channel::MilvusCluster;
use roost_core::pb::rootcoord::{AllocIdRequest, AllocIdResponse};
use roost_core::pb::schema::FieldSchema;
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::schema::analyzers_of;
use roost_core::state::{AllocId, Command, Reply};
use roost_querycoord::validate_analyzers;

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

    /// Returns the version of Milvus that clients are told. It needs no quorum, because clients ask for it to test
    /// their connection.
    pub fn milvus_version(&self) -> Result<String, CallError> {
        Ok(VersionGate::of(&self.metastore.config().milvus).for_clients(&self.metastore.local_view()?)?)
    }

    /// Must run on the leader. Returns the first of `count` consecutive ids.
    pub async fn allocate_ids(&self, asked: &CallContext<AllocIdRequest>) -> Result<AllocIdResponse, CallError> {
        let count = asked.message.count;
        if count == 0 || count > IDS_PER_REQUEST_MAX {
            let most = IDS_PER_REQUEST_MAX;
            return Err(Rejection::invalid(format!("cannot allocate {count} ids, 1 to {most} are possible")).into());
        }
        let first = reply!(Reply::IdsAllocated { first, .. } => first);
        let id = self.metastore.propose(&asked.call, Command::AllocId(AllocId { count }), first).await?;
        self.allocated_ids.inc_by(count.into());
        Ok(AllocIdResponse { status: Some(common::Status::default()), id, count })
    }

    /// Returns the collection with this name or alias, or an error if it does not exist.
    pub async fn find(&self, call: &Call, database: &str, collection: &str) -> Result<store::Collection, CallError> {
        let view = self.metastore.view(call).await?;
        named_collection(&view, database, collection)
    }

    /// Handles the result of a check that precedes a change. Its error does not count if an earlier copy of the same
    /// call is in the log, because that copy may have caused it. The log then returns the answer of the copy.
    pub async fn judged(&self, call: &Call, check: Result<(), CallError>) -> Result<(), CallError> {
        match check {
            Err(CallError::Rejected(why)) => self.metastore.refuse(call, why, |_| Ok(())).await,
            other => other,
        }
    }

    /// Checks the name of a new object of this kind against `limits.max_name_bytes`.
    pub fn check_new_name(&self, kind: &str, name: &str) -> Result<(), Rejection> {
        roost_core::schema::new_name(kind, name, &self.metastore.config().limits)
    }

    /// Must precede every change that brings fields. Asks a node whether their analyzers are valid.
    pub(super) async fn check_analyzers(&self, call: &Call, fields: &[FieldSchema]) -> Result<(), CallError> {
        validate_analyzers(&self.metastore, &self.cluster, call, analyzers_of(fields)).await
    }

    /// Returns an error with code 800 if the database does not exist.
    pub async fn require_database(&self, call: &Call, database: &str) -> Result<(), CallError> {
        let view = self.metastore.view(call).await?;
        existing(&view, database)?;
        Ok(())
    }
}
