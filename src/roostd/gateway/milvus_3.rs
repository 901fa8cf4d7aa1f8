//! Checks that Milvus 3.0 has added to calls of 2.6. They apply once all nodes run that version.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::milvus::{ListResourceGroupsRequest, ManualCompactionRequest, ManualCompactionResponse};
use roost_core::rpc::handler::CallContext;

use super::Gateway;

impl Gateway {
    /// Reads no table: the compiled policy follows the nodes' versions.
    pub(super) fn runs_3(&self) -> Result<bool, CallError> {
        Ok(self.policy.current()?.offered.is_3)
    }

    /// Fails if the property `key` names a resource group that does not exist.
    pub(super) async fn check_groups<T>(
        &self,
        asked: &CallContext<T>,
        properties: &[KeyValuePair],
        key: &str,
    ) -> Result<(), CallError> {
        let Some(named) = properties.iter().find(|pair| pair.key == key) else { return Ok(()) };
        if named.value.is_empty() || !self.runs_3()? {
            return Ok(());
        }
        let listing = asked.about(ListResourceGroupsRequest::default());
        let groups = self.querycoord.list_groups(&listing).await?.resource_groups;
        match named.value.split(',').map(str::trim).find(|name| !groups.iter().any(|group| group == name)) {
            Some(missing) => Err(Rejection::ResourceGroupNotFound { group: missing.to_owned() }.into()),
            None => Ok(()),
        }
    }

    /// In 2.6, an unknown id of a collection has nothing to compact.
    pub(super) async fn compact(
        &self,
        asked: &CallContext<ManualCompactionRequest>,
    ) -> Result<ManualCompactionResponse, CallError> {
        let ManualCompactionRequest { collection_name, collection_id, .. } = &asked.message;
        if collection_name.is_empty() && *collection_id > 0 && self.runs_3()? {
            self.catalog.name_of(&asked.call, *collection_id).await?;
        }
        self.datacoord.compact_named(asked).await
    }
}
