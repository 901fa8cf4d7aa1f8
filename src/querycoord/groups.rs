//! Resource group RPCs. Clients identify collections by name, and Milvus components identify them by id.

use std::collections::BTreeMap;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::access::names::unless_exists;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, NodeInfo};
use roost_state_machine::pb::rg::ResourceGroupConfig;
use roost_state_machine::pb::{milvus, query, store};
use roost_state_machine::state::catalog::name;
use roost_state_machine::state::cluster::worker::PatchChange;
use roost_state_machine::state::serving::{
    ConfigureLoads, CreateResourceGroup, DropResourceGroup, TransferNodes, UpdateResourceGroups,
};
use roost_state_machine::state::{DEFAULT_GROUP, GroupConfig, LoadSettings, TransferReplicas, UNBOUNDED, View};

use super::QueryCoord;

/// Maximum number of loaded collections that one command reconfigures.
pub(super) const LOAD_BATCH_SIZE: usize = 128;

/// Memory limit for one group's labels and transfer lists, because every node decodes all groups on each change.
const CONFIG_BYTES_MAX: usize = 64 << 10;

impl QueryCoord {
    /// Validates a group name as the cluster's proxies do. The name of an existing group is always accepted.
    fn check_group_name(&self, group: &str) -> Result<(), Rejection> {
        unless_exists(name::check_resource_group(group), &self.metastore, |view| {
            let is_valid = !group.starts_with('-') && name::check_resource_group(&group.replace('-', "_")).is_ok();
            // Only some Milvus patch releases allow hyphens.
            let is_allowed = is_valid && PatchChange::HyphensInResourceGroups.is_in_any_node(view.as_ref())?;
            Ok(is_allowed || view.resource_groups()?.contains_key(group))
        })
    }

    /// Creates a group for a direct client, after the name validation that a proxy would do.
    pub async fn create_group_checked(
        &self,
        request: &CallContext<milvus::CreateResourceGroupRequest>,
    ) -> Result<(), CallError> {
        self.check_group_name(&request.message.resource_group)?;
        self.create_group(request).await
    }

    pub(super) async fn create_group(
        &self,
        request: &CallContext<milvus::CreateResourceGroupRequest>,
    ) -> Result<(), CallError> {
        let milvus::CreateResourceGroupRequest { resource_group, config, .. } = &request.message;
        // Without a config, the group starts empty and gets its nodes later.
        let config = match config.as_ref().map(|config| parse_config(resource_group, config)) {
            None => GroupConfig::default(),
            Some(Ok(config)) => config,
            Some(Err(_)) if self.groups(request).await?.contains_key(resource_group) => {
                return Err(Rejection::ResourceGroupExists { group: resource_group.clone() }.into());
            }
            Some(Err(error)) => return Err(error.into()),
        };
        self.metastore.propose(&request.call, CreateResourceGroup { name: resource_group.clone(), config }).await?;
        Ok(())
    }

    async fn groups<T>(&self, request: &CallContext<T>) -> Result<BTreeMap<String, store::ResourceGroup>, CallError> {
        let view = self.metastore.view(&request.call).await?;
        Ok(view.resource_groups()?)
    }

    /// Updates groups for a direct client, after the name validation that a proxy would do.
    pub async fn update_groups_checked(
        &self,
        request: &CallContext<milvus::UpdateResourceGroupsRequest>,
    ) -> Result<(), CallError> {
        request.message.resource_groups.keys().try_for_each(|name| self.check_group_name(name))?;
        self.update_groups(request, &request.message.resource_groups).await
    }

    pub(super) async fn update_groups<T>(
        &self,
        request: &CallContext<T>,
        changes: &BTreeMap<String, ResourceGroupConfig>,
    ) -> Result<(), CallError> {
        if changes.is_empty() {
            return Ok(());
        }
        let existing = self.groups(request).await?;
        let mut groups = Vec::with_capacity(changes.len());
        for (name, config) in changes {
            if !existing.contains_key(name) {
                return Err(Rejection::ResourceGroupNotFound { group: name.clone() }.into());
            }
            groups.push((name.clone(), parse_config(name, config)?));
        }
        self.metastore.propose(&request.call, UpdateResourceGroups { groups }).await?;
        Ok(())
    }

    pub async fn drop_group(&self, request: &CallContext<milvus::DropResourceGroupRequest>) -> Result<(), CallError> {
        let name = request.message.resource_group.clone();
        self.metastore.propose(&request.call, DropResourceGroup { name }).await?;
        Ok(())
    }

    /// Transfers nodes for a direct client, after the name validation that a proxy would do.
    pub async fn transfer_node_checked(
        &self,
        request: &CallContext<milvus::TransferNodeRequest>,
    ) -> Result<(), CallError> {
        self.check_group_name(&request.message.source_resource_group)?;
        self.check_group_name(&request.message.target_resource_group)?;
        self.transfer_node(request).await
    }

    pub(super) async fn transfer_node(
        &self,
        request: &CallContext<milvus::TransferNodeRequest>,
    ) -> Result<(), CallError> {
        let milvus::TransferNodeRequest { source_resource_group, target_resource_group, num_node, .. } =
            &request.message;
        let source = source_resource_group.clone();
        let target = target_resource_group.clone();
        self.metastore.propose(&request.call, TransferNodes { source, target, count: *num_node }).await?;
        Ok(())
    }

    /// Returns the names of all groups, the oldest first.
    pub async fn list_groups(
        &self,
        request: &CallContext<milvus::ListResourceGroupsRequest>,
    ) -> Result<milvus::ListResourceGroupsResponse, CallError> {
        let mut groups: Vec<_> = self.groups(request).await?.into_values().collect();
        groups.sort_by_key(|group| group.created);
        let resource_groups = groups.into_iter().map(|group| group.name).collect();
        Ok(milvus::ListResourceGroupsResponse { status: Some(common::Status::default()), resource_groups })
    }

    /// Returns a group, and the names of the collections in its description. Must run on the leader.
    async fn read_group_info(
        &self,
        call: &Call,
        name: &str,
    ) -> Result<(query::ResourceGroupInfo, BTreeMap<i64, String>), CallError> {
        self.wait_for_first_round(call).await?;
        let this = self.clone();
        let name = name.to_owned();
        let read = move |view: &View<'_>| {
            let mut info = describe(view, &name)?;
            this.count_transit(view, &mut info)?;
            let mut names = BTreeMap::new();
            for id in info.num_loaded_replica.keys().chain(info.num_incoming_node.keys()) {
                names.extend(view.collection_by_id(*id)?.map(|row| (*id, row.name)));
            }
            Ok((info, names))
        };
        self.metastore.list(call, read).await
    }

    /// Describes a group. Collections are identified by id.
    pub(super) async fn describe_group_by_id(
        &self,
        request: &CallContext<query::DescribeResourceGroupRequest>,
    ) -> Result<query::DescribeResourceGroupResponse, CallError> {
        let (info, _) = self.read_group_info(&request.call, &request.message.resource_group).await?;
        Ok(query::DescribeResourceGroupResponse { status: Some(common::Status::default()), resource_group: Some(info) })
    }

    pub async fn describe_group(
        &self,
        request: &CallContext<milvus::DescribeResourceGroupRequest>,
    ) -> Result<milvus::DescribeResourceGroupResponse, CallError> {
        let (info, names) = self.read_group_info(&request.call, &request.message.resource_group).await?;
        let by_name = |counts: BTreeMap<i64, i32>| {
            counts.into_iter().filter_map(|(id, count)| Some((names.get(&id)?.clone(), count))).collect()
        };
        #[allow(deprecated, reason = "clients still show it")]
        let group = milvus::ResourceGroup {
            name: info.name,
            capacity: info.capacity,
            num_available_node: info.num_available_node,
            num_loaded_replica: by_name(info.num_loaded_replica),
            num_outgoing_node: by_name(info.num_outgoing_node),
            num_incoming_node: by_name(info.num_incoming_node),
            config: info.config,
            nodes: info.nodes,
        };
        Ok(milvus::DescribeResourceGroupResponse {
            status: Some(common::Status::default()),
            resource_group: Some(group),
        })
    }

    pub async fn transfer_replica(
        &self,
        request: &CallContext<milvus::TransferReplicaRequest>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        self.check_group_name(&message.source_resource_group)?;
        self.check_group_name(&message.target_resource_group)?;
        let row = self.collection(request, &message.db_name, &message.collection_name).await?;
        let by_id = query::TransferReplicaRequest {
            base: message.base.clone(),
            source_resource_group: message.source_resource_group.clone(),
            target_resource_group: message.target_resource_group.clone(),
            collection_id: row.id,
            num_replica: message.num_replica,
        };
        self.transfer_replica_by_id(&request.with_message(by_id)).await
    }

    /// Moves replicas to another group. Their segments follow automatically, and searches continue.
    pub(super) async fn transfer_replica_by_id(
        &self,
        request: &CallContext<query::TransferReplicaRequest>,
    ) -> Result<(), CallError> {
        let message = &request.message;
        let transfer = TransferReplicas {
            collection_id: message.collection_id,
            source: message.source_resource_group.clone(),
            target: message.target_resource_group.clone(),
            count: message.num_replica,
            ts: self.metastore.timestamp(&request.call).await?,
        };
        let precheck = self.read_collection_by_id(request, message.collection_id, |view, row| {
            Ok(transfer.replica_groups(&view.resource_groups()?, view.load(row.id)?.as_ref(), &row.name)?)
        });
        precheck.await?;
        self.metastore.propose(&request.call, transfer).await?;
        Ok(())
    }

    /// Changes the replica count or resource groups of loaded collections. Omitted settings are left unchanged.
    pub(super) async fn update_load(
        &self,
        request: &CallContext<query::UpdateLoadConfigRequest>,
    ) -> Result<(), CallError> {
        let query::UpdateLoadConfigRequest { collection_i_ds, replica_number, resource_groups, .. } = &request.message;
        let settings = LoadSettings { replicas: *replica_number, groups: resource_groups.clone() };
        configure_loads(&self.metastore, &request.call, collection_i_ds.clone(), Some(settings)).await
    }
}

/// Reconfigures the replicas of the given collections, if loaded. Without `settings`, each uses its own properties.
pub async fn configure_loads(
    metastore: &Metastore,
    call: &Call,
    collections: Vec<i64>,
    settings: Option<LoadSettings>,
) -> Result<(), CallError> {
    let desired = settings.clone().unwrap_or_default();
    desired.check_names()?;
    let loaded = metastore.list(call, move |view| {
        let mut loaded = Vec::new();
        for id in collections {
            let Some(load) = view.load(id)? else { continue };
            // Validate every collection before changing any.
            desired.resolve(&load.replicas)?;
            loaded.push(id);
        }
        Ok(loaded)
    });
    for batch in loaded.await?.chunks(LOAD_BATCH_SIZE) {
        metastore.propose(call, ConfigureLoads { collections: batch.to_vec(), settings: settings.clone() }).await?;
    }
    Ok(())
}

fn describe(view: &View<'_>, name: &str) -> Result<query::ResourceGroupInfo, CallError> {
    let not_found = || Rejection::ResourceGroupNotFound { group: name.to_owned() };
    let group = view.resource_groups()?.remove(name).ok_or_else(not_found)?;
    let mut nodes = Vec::with_capacity(group.nodes.len());
    for id in &group.nodes {
        if let Some(worker) = view.query_node(*id)? {
            nodes.push(NodeInfo { node_id: *id, address: worker.address, hostname: worker.hostname });
        }
    }
    #[allow(deprecated, reason = "clients still show it")]
    Ok(query::ResourceGroupInfo {
        name: name.to_owned(),
        capacity: if name == DEFAULT_GROUP { UNBOUNDED } else { group.requests },
        num_available_node: i32::try_from(group.nodes.len()).unwrap_or(i32::MAX),
        num_loaded_replica: view.replicas_in_group(name)?,
        config: Some(group.config()),
        nodes,
        ..Default::default()
    })
}

fn parse_config(name: &str, config: &ResourceGroupConfig) -> Result<GroupConfig, Rejection> {
    let parsed = GroupConfig::from(config);
    let labels = parsed.node_labels.iter().flat_map(|(key, value)| [key, value]);
    let texts = parsed.transfer_from.iter().chain(&parsed.transfer_to).chain(labels);
    let bytes: usize = texts.map(|text| size_of::<String>() + text.len()).sum();
    if bytes > CONFIG_BYTES_MAX {
        let detail = format!("the configuration of a resource group takes {bytes} bytes, at most {CONFIG_BYTES_MAX}");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    if config.requests.is_none() || config.limits.is_none() {
        let config = parsed.to_proto_text(config.requests.is_some(), config.limits.is_some());
        let group = name.to_owned();
        let detail = "requests or limits is required".to_owned();
        return Err(Rejection::ResourceGroupConfig { group, config, detail });
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::rg::{ResourceGroupLimit, ResourceGroupNodeFilter};

    use super::*;

    #[test]
    fn empty_labels_count_for_the_size_of_a_configuration() {
        let config = |labels: usize| ResourceGroupConfig {
            requests: Some(ResourceGroupLimit::default()),
            limits: Some(ResourceGroupLimit::default()),
            node_filter: Some(ResourceGroupNodeFilter { node_labels: vec![Default::default(); labels] }),
            ..Default::default()
        };
        assert!(parse_config("g", &config(100)).is_ok());
        assert!(matches!(parse_config("g", &config(10_000)), Err(Rejection::ParameterTooLarge { .. })));
    }
}
