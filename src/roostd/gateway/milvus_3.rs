//! Validation that Milvus 3.0 adds to calls that exist in 2.6. It applies once all nodes run 3.0.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::{ListResourceGroupsRequest, ManualCompactionRequest, ManualCompactionResponse};

use super::Gateway;

impl Gateway {
    /// Needs no table read, because the cached access policy tracks the node versions.
    pub(super) fn is_milvus_3(&self) -> Result<bool, CallError> {
        Ok(self.policy.current()?.supported.is_milvus_3)
    }

    /// Fails if the property `key` names a resource group that does not exist.
    pub(super) async fn check_groups<T>(
        &self,
        request: &CallContext<T>,
        properties: &[KeyValuePair],
        key: &str,
    ) -> Result<(), CallError> {
        let Some(property) = properties.iter().find(|pair| pair.key == key) else { return Ok(()) };
        if property.value.is_empty() || !self.is_milvus_3()? {
            return Ok(());
        }
        let list_request = request.with_message(ListResourceGroupsRequest::default());
        let groups = self.querycoord.list_groups(&list_request).await?.resource_groups;
        match property.value.split(',').map(str::trim).find(|name| !groups.iter().any(|group| group == name)) {
            Some(missing) => Err(Rejection::ResourceGroupNotFound { group: missing.to_owned() }.into()),
            None => Ok(()),
        }
    }

    /// Milvus 3.0 rejects an unknown collection id, whereas 2.6 finds nothing to compact.
    pub(super) async fn compact(
        &self,
        request: &CallContext<ManualCompactionRequest>,
    ) -> Result<ManualCompactionResponse, CallError> {
        let ManualCompactionRequest { collection_name, collection_id, .. } = &request.message;
        if collection_name.is_empty() && *collection_id > 0 && self.is_milvus_3()? {
            self.catalog.collection_name(&request.call, *collection_id).await?;
        }
        self.datacoord.compact_by_name(request).await
    }
}
