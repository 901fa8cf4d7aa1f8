//! The calls about file resources. A change is answered when all nodes have it.

use std::io;
use std::time::{Duration, Instant};

use roost_core::client::data::{FileResource, ListResourcesResponse};
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::limits::CHANGE_BARRIER_MARGIN;
use roost_core::nodes::file_resources::{receivers, send_to_all, supply_streaming_nodes};
use roost_core::pb::milvus::{
    AddFileResourceRequest, FileResourceInfo, ListFileResourcesResponse, RemoveFileResourceRequest,
};
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::state::worker::{Feature, check_open, knows_3};
use roost_core::state::{Command, FileResourceCommand, Reply, View, file_resource};
use roost_raft::kv::Read;

use super::path;
use crate::DataCoord;

/// Collections that a listing names for each resource.
const USERS_SHOWN: usize = 8;

const LOOK_EVERY: Duration = Duration::from_millis(100);

impl DataCoord {
    pub async fn add_file_resource(&self, asked: &CallContext<AddFileResourceRequest>) -> Result<(), CallError> {
        self.add_resource(&asked.call, &asked.message.name, &asked.message.path).await.map(drop)
    }

    pub async fn remove_file_resource(&self, asked: &CallContext<RemoveFileResourceRequest>) -> Result<(), CallError> {
        self.remove_resource(&asked.call, &asked.message.name).await.map(drop)
    }

    /// Gives the answer of Milvus 2.6 to a client's call, unless a node of 3.0 is there.
    pub async fn require_file_resources(&self, call: &Call, method: &str) -> Result<(), CallError> {
        let is_known = knows_3(self.metastore.view(call).await?.as_ref())?;
        if is_known { Ok(()) } else { Err(Rejection::NotImplemented { call: method.to_owned() }.into()) }
    }

    /// Must run on the leader. Returns false if the name has this path already.
    pub(crate) async fn add_resource(&self, call: &Call, name: &str, path: &str) -> Result<bool, CallError> {
        check_open(self.metastore.view(call).await?.as_ref(), Feature::FileResources)?;
        file_resource::check(name, path)?;
        path::check(&self.storage, path).await?;
        let command = FileResourceCommand::Add { name: name.to_owned(), path: path.to_owned() };
        let changed = self.change_resources(call, command).await?;
        self.spread_resources(call, "add").await?;
        Ok(changed)
    }

    /// Must run on the leader. Returns false if there is no such resource.
    pub(crate) async fn remove_resource(&self, call: &Call, name: &str) -> Result<bool, CallError> {
        // No resource has a name that could not be added, and the log needs no copy of a huge one.
        if file_resource::check(name, "").is_err() {
            return Ok(false);
        }
        self.wait_for_drops(call).await?;
        let changed = self.change_resources(call, FileResourceCommand::Remove { name: name.to_owned() }).await?;
        if changed {
            self.spread_resources(call, "remove").await?;
        }
        Ok(changed)
    }

    pub async fn list_file_resources(&self, call: &Call) -> Result<ListFileResourcesResponse, CallError> {
        let list = self.metastore.list(call, |view| Ok(file_resource::list(view.as_ref())?)).await?;
        let resources = list.resources.into_iter();
        let resources = resources.map(|one| FileResourceInfo { id: one.id, name: one.name, path: one.path }).collect();
        Ok(ListFileResourcesResponse { status: Some(common::Status::default()), resources })
    }

    /// Must precede the return of a collection, which streaming nodes that have joined since may not be able to read.
    pub(crate) async fn supply_resources_of(&self, call: &Call, row: &store::Collection) -> Result<(), CallError> {
        if !row.decoded_schema()?.file_resource_ids.is_empty() {
            supply_streaming_nodes(&self.metastore, &self.resources.cluster, answer_by(call)).await?;
        }
        Ok(())
    }

    /// Spares a removal right after a collection's drop its refusal.
    async fn wait_for_drops(&self, call: &Call) -> Result<(), CallError> {
        let until = answer_by(call);
        while Instant::now() < until && file_resource::is_any_drop_unconsumed(self.metastore.local_view()?.as_ref())? {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    async fn change_resources(&self, call: &Call, command: FileResourceCommand) -> Result<bool, CallError> {
        let changed = reply!(Reply::FileResourceSet { changed } => changed);
        self.metastore.propose(call, Command::FileResource(command), changed).await
    }

    /// Waits for the nodes. The leader's task goes on with those that fail here.
    async fn spread_resources(&self, call: &Call, verb: &str) -> Result<(), CallError> {
        let (list, nodes) = {
            let view = self.metastore.local_view()?;
            (file_resource::list(view.as_ref())?, receivers(view.as_ref())?)
        };
        let sent = send_to_all(&self.resources.cluster, &nodes, &list, answer_by(call)).await;
        let context = format!("{verb} file resource success but some node sync failed");
        sent.map_err(|why| CallError::Committed(why.within(context)))
    }
}

fn answer_by(call: &Call) -> Instant {
    call.deadline.checked_sub(CHANGE_BARRIER_MARGIN).unwrap_or_else(Instant::now)
}

pub(crate) fn list_for_operators(read: &dyn Read) -> Result<ListResourcesResponse, CallError> {
    let mut resources = Vec::new();
    for resource in file_resource::list(read)?.resources {
        let users = file_resource::users(read, resource.id)?;
        let used_by = users.iter().take(USERS_SHOWN).map(|id| full_name(read, *id)).collect::<io::Result<_>>()?;
        let uses = users.len() as u64;
        resources.push(FileResource { id: resource.id, name: resource.name, path: resource.path, uses, used_by });
    }
    Ok(ListResourcesResponse { resources })
}

fn full_name(read: &dyn Read, collection_id: i64) -> io::Result<String> {
    let view = View::new(read);
    let collection = view.collection_by_id(collection_id)?.unwrap_or_default();
    let database = view.database_by_id(collection.database_id)?.unwrap_or_default();
    Ok(format!("{}.{}", database.name, collection.name))
}
