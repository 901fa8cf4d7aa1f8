//! RPCs for file resources (analyzers' dictionaries and word lists). A change is acknowledged once all nodes have it.

use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{FileResource, ListResourcesResponse};
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::nodes::file_resources::{sync_nodes, sync_streaming_nodes, target_nodes};
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{
    AddFileResourceRequest, FileResourceInfo, ListFileResourcesResponse, RemoveFileResourceRequest,
};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::file_resource;
use roost_state_machine::state::catalog::file_resource::{AddFileResource, RemoveFileResource};
use roost_state_machine::state::catalog::name::QualifiedName;
use roost_state_machine::state::cluster::worker::{Feature, check_available, has_milvus3};

use super::path;
use crate::DataCoord;

/// Maximum number of collections listed per resource.
const USED_BY_MAX: usize = 8;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl DataCoord {
    pub async fn add_file_resource(&self, request: &CallContext<AddFileResourceRequest>) -> Result<(), CallError> {
        self.add_resource(&request.call, &request.message.name, &request.message.path).await.map(drop)
    }

    pub async fn remove_file_resource(
        &self,
        request: &CallContext<RemoveFileResourceRequest>,
    ) -> Result<(), CallError> {
        self.remove_resource(&request.call, &request.message.name).await.map(drop)
    }

    /// Rejects the call as unimplemented, like Milvus 2.6, unless the cluster has a 3.0 node.
    pub async fn require_file_resources(&self, call: &Call, method: &str) -> Result<(), CallError> {
        let is_supported = has_milvus3(self.metastore.view(call).await?.as_ref())?;
        if is_supported { Ok(()) } else { Err(Rejection::NotImplemented { call: method.to_owned() }.into()) }
    }

    /// Must run on the leader. Returns false if the resource already exists with this path.
    pub(crate) async fn add_resource(&self, call: &Call, name: &str, path: &str) -> Result<bool, CallError> {
        check_available(self.metastore.view(call).await?.as_ref(), Feature::FileResources)?;
        file_resource::validate(name, path)?;
        path::check(&self.storage, path).await?;
        let command = AddFileResource { name: name.to_owned(), path: path.to_owned() };
        let changed = self.metastore.propose(call, command).await?.changed;
        self.sync_resources(call, "add").await?;
        Ok(changed)
    }

    /// Must run on the leader. Returns false if there is no such resource.
    pub(crate) async fn remove_resource(&self, call: &Call, name: &str) -> Result<bool, CallError> {
        // An invalid name cannot exist, and returning early keeps oversized names out of the Raft log.
        if file_resource::validate(name, "").is_err() {
            return Ok(false);
        }
        self.wait_for_drops(call).await?;
        let changed = self.metastore.propose(call, RemoveFileResource { name: name.to_owned() }).await?.changed;
        if changed {
            self.sync_resources(call, "remove").await?;
        }
        Ok(changed)
    }

    pub async fn list_file_resources(&self, call: &Call) -> Result<ListFileResourcesResponse, CallError> {
        let list = self.metastore.list(call, |view| Ok(file_resource::list(view.as_ref())?)).await?;
        let resources = list.resources.into_iter();
        let resources = resources.map(|row| FileResourceInfo { id: row.id, name: row.name, path: row.path }).collect();
        Ok(ListFileResourcesResponse { status: Some(common::Status::default()), resources })
    }

    /// Syncs resources to streaming nodes before a collection is restored, as newly joined nodes may lack its files.
    pub(crate) async fn sync_file_resources_for(&self, call: &Call, row: &store::Collection) -> Result<(), CallError> {
        if !row.decoded_schema()?.file_resource_ids.is_empty() {
            sync_streaming_nodes(&self.metastore, &self.resources.cluster, call.reply_deadline()).await?;
        }
        Ok(())
    }

    /// Waits for pending collection drops, so that removing a resource right after a drop is not rejected.
    async fn wait_for_drops(&self, call: &Call) -> Result<(), CallError> {
        let deadline = call.reply_deadline();
        while Instant::now() < deadline && file_resource::has_unconsumed_drop(self.metastore.local_view()?.as_ref())? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Sends the list to all nodes and waits for them. The leader's sync task retries the nodes that fail here.
    async fn sync_resources(&self, call: &Call, verb: &str) -> Result<(), CallError> {
        let (list, nodes) = {
            let view = self.metastore.local_view()?;
            (file_resource::list(view.as_ref())?, target_nodes(view.as_ref())?)
        };
        let result = sync_nodes(&self.metastore, &self.resources.cluster, &nodes, &list, call.reply_deadline()).await;
        let context = format!("{verb} file resource success but some node sync failed");
        result.map_err(|reason| CallError::Committed(reason.context(context)))
    }
}

pub(crate) fn list_for_operators(read: &dyn Read) -> Result<ListResourcesResponse, CallError> {
    let mut resources = Vec::new();
    for resource in file_resource::list(read)?.resources {
        let collections = file_resource::collections_using(read, resource.id)?;
        let used_by = collections.iter().take(USED_BY_MAX).map(|id| full_name(read, *id)).collect::<io::Result<_>>()?;
        let uses = collections.len() as u64;
        resources.push(FileResource { id: resource.id, name: resource.name, path: resource.path, uses, used_by });
    }
    Ok(ListResourcesResponse { resources })
}

fn full_name(read: &dyn Read, collection_id: i64) -> io::Result<String> {
    let view = View::new(read);
    let collection = view.collection_by_id(collection_id)?.unwrap_or_default();
    let database = view.database_by_id(collection.database_id)?.unwrap_or_default();
    Ok(QualifiedName::new(&database.name, &collection.name).to_string())
}
