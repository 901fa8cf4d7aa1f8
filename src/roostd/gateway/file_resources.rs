//! File resource calls. Milvus 2.6 declares them but does not implement them.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::pb::milvus::{
    AddFileResourceRequest, ListFileResourcesRequest, ListFileResourcesResponse, RemoveFileResourceRequest,
};

use super::Gateway;

impl Gateway {
    pub(super) async fn add_resource(&self, request: &CallContext<AddFileResourceRequest>) -> Result<(), CallError> {
        self.datacoord.require_file_resources(&request.call, "AddFileResource").await?;
        self.datacoord.add_file_resource(request).await
    }

    pub(super) async fn remove_resource(
        &self,
        request: &CallContext<RemoveFileResourceRequest>,
    ) -> Result<(), CallError> {
        self.datacoord.require_file_resources(&request.call, "RemoveFileResource").await?;
        self.datacoord.remove_file_resource(request).await
    }

    pub(super) async fn list_resources(
        &self,
        request: &CallContext<ListFileResourcesRequest>,
    ) -> Result<ListFileResourcesResponse, CallError> {
        self.datacoord.require_file_resources(&request.call, "ListFileResources").await?;
        self.datacoord.list_file_resources(&request.call).await
    }
}
