//! Applies Milvus' unfinished broadcasts that change loads and resource groups to an overlay of its keys.

use prost::Message as _;
use roost_state_machine::pb::messages::{
    AlterLoadConfigMessageHeader, AlterResourceGroupMessageHeader, DropLoadConfigMessageHeader,
    DropResourceGroupMessageHeader,
};
use roost_state_machine::pb::query::{
    CollectionLoadInfo, LoadStatus, LoadType, PartitionLoadInfo, Replica, ResourceGroup,
};

use super::overlay::Overlay;
use super::task::{Outcome, Task};
use crate::Result;
use crate::serving::{GROUPS, LOADED_PARTITIONS, LOADS, REPLICAS};

/// The message carries the full load configuration, which replaces the current one.
pub(super) fn load(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let header: AlterLoadConfigMessageHeader = task.header()?;
    let collection_id = header.collection_id;
    let outcome = remove_load(keys, collection_id)?;
    let indexed = header.load_fields.iter().filter(|field| field.index_id != 0);
    let load = CollectionLoadInfo {
        collection_id,
        replica_number: i32::try_from(header.replicas.len()).unwrap_or(i32::MAX),
        status: LoadStatus::Loading.into(),
        field_index_id: indexed.map(|field| (field.field_id, field.index_id)).collect(),
        load_type: LoadType::LoadCollection.into(),
        load_fields: header.load_fields.iter().map(|field| field.field_id).collect(),
        db_id: header.db_id,
        user_specified_replica_mode: header.user_specified_replica_mode,
        ..CollectionLoadInfo::default()
    };
    keys.put(&format!("{LOADS}{collection_id}"), load.encode_to_vec());
    for partition_id in header.partition_ids {
        put_partition(keys, &load, partition_id);
    }
    for replica in header.replicas {
        let id = replica.replica_id;
        let info = Replica { id, collection_id, resource_group: replica.resource_group_name, ..Replica::default() };
        keys.put(&format!("{REPLICAS}{collection_id}/{id}"), info.encode_to_vec());
    }
    Ok(outcome)
}

/// A new partition of a loaded collection is loaded too. Milvus' proxy would request that after the broadcast.
pub(super) fn load_new_partition(keys: &mut Overlay<'_>, collection_id: i64, partition_id: i64) -> Result<()> {
    let Some(entry) = keys.get(&format!("{LOADS}{collection_id}"))? else { return Ok(()) };
    let load: CollectionLoadInfo = entry.decode()?;
    if load.load_type() == LoadType::LoadCollection {
        put_partition(keys, &load, partition_id);
    }
    Ok(())
}

fn put_partition(keys: &mut Overlay<'_>, load: &CollectionLoadInfo, partition_id: i64) {
    let info = PartitionLoadInfo {
        collection_id: load.collection_id,
        partition_id,
        replica_number: load.replica_number,
        status: load.status,
        field_index_id: load.field_index_id.clone(),
        recover_times: 0,
    };
    keys.put(&format!("{LOADED_PARTITIONS}{}/{partition_id}", load.collection_id), info.encode_to_vec());
}

pub(super) fn release(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropLoadConfigMessageHeader { collection_id, .. } = task.header()?;
    remove_load(keys, collection_id)
}

fn remove_load(keys: &mut Overlay<'_>, collection_id: i64) -> Result<Outcome> {
    keys.remove(&format!("{LOADS}{collection_id}"));
    keys.remove_all(&format!("{LOADED_PARTITIONS}{collection_id}/"))?;
    keys.remove_all(&format!("{REPLICAS}{collection_id}/"))?;
    Ok(Outcome::Finished(format!("the collection {collection_id}")))
}

/// Creates or updates resource groups. Their node lists are omitted, because all nodes have stopped.
pub(super) fn alter_groups(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let AlterResourceGroupMessageHeader { resource_group_configs } = task.header()?;
    let names: Vec<&str> = resource_group_configs.keys().map(String::as_str).collect();
    let outcome = Outcome::Finished(format!("the resource groups {}", names.join(", ")));
    for (name, config) in resource_group_configs {
        let path = format!("{GROUPS}{name}");
        keys.put(&path, ResourceGroup { name, config: Some(config), ..ResourceGroup::default() }.encode_to_vec());
    }
    Ok(outcome)
}

pub(super) fn drop_group(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropResourceGroupMessageHeader { resource_group_name } = task.header()?;
    keys.remove(&format!("{GROUPS}{resource_group_name}"));
    Ok(Outcome::Finished(format!("the resource group {resource_group_name}")))
}
