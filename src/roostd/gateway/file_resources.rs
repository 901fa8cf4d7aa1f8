//! The calls about file resources. Milvus 2.6 has them, but serves none.

use roost_core::cluster::call_error::CallError;
use roost_core::pb::milvus::{
    AddFileResourceRequest, ListFileResourcesRequest, ListFileResourcesResponse, RemoveFileResourceRequest,
};
use roost_core::rpc::handler::CallContext;

use super::Gateway;

impl Gateway {
    pub(super) async fn add_resource(&self, asked: &CallContext<AddFileResourceRequest>) -> Result<(), CallError> {
        self.datacoord.require_file_resources(&asked.call, "AddFileResource").await?;
        self.datacoord.add_file_resource(asked).await
    }

    pub(super) async fn remove_resource(
        &self,
        asked: &CallContext<RemoveFileResourceRequest>,
    ) -> Result<(), CallError> {
        self.datacoord.require_file_resources(&asked.call, "RemoveFileResource").await?;
        self.datacoord.remove_file_resource(asked).await
    }

    pub(super) async fn list_resources(
        &self,
        asked: &CallContext<ListFileResourcesRequest>,
    ) -> Result<ListFileResourcesResponse, CallError> {
        self.datacoord.require_file_resources(&asked.call, "ListFileResources").await?;
        self.datacoord.list_file_resources(&asked.call).await
    }
}
