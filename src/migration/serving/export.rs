//! Exports resource groups, loads and replicas. Their node lists are empty, because Milvus assigns nodes as they join.

use prost::Message;
use roost_state_machine::pb::query::{self, CollectionLoadInfo, LoadStatus, PartitionLoadInfo};
use roost_state_machine::pb::store;
use roost_state_machine::state::{DEFAULT_GROUP, UNBOUNDED, View};

use super::{GROUPS, LOADED_PARTITIONS, LOADS, REPLICAS};
use crate::{KvSink, MigrationReport, Result};

const PAGE_SIZE: usize = 1024;

pub(crate) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    for (name, group) in view.resource_groups()? {
        let capacity = if name == DEFAULT_GROUP { UNBOUNDED } else { group.requests };
        let stored = query::ResourceGroup { name, capacity, nodes: Vec::new(), config: Some(group.config()) };
        sink.put(&format!("{GROUPS}{}", stored.name), stored.encode_to_vec())?;
        report.count("resource groups");
    }
    let balance = view.balance()?;
    if balance.suspended || !balance.policy.is_empty() {
        report.changed.add("the balance of query nodes follows Milvus' settings again".to_owned());
    }
    let mut after = None;
    loop {
        let page = view.loads(after, PAGE_SIZE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.collection_id);
        page.iter().try_for_each(|load| put_load(view, load, sink, report))?;
    }
}

fn put_load(view: &View<'_>, load: &store::Load, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    let collection_id = load.collection_id;
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(()) };
    let info = load_info(view, load, collection.database_id)?;
    sink.put(&format!("{LOADS}{collection_id}"), info.encode_to_vec())?;
    report.count("loads");
    for partition in view.partitions_of(&collection)?.iter().filter(|partition| load.includes(partition.id)) {
        let stored = PartitionLoadInfo {
            collection_id,
            partition_id: partition.id,
            replica_number: info.replica_number,
            status: info.status,
            field_index_id: info.field_index_id.clone(),
            recover_times: 0,
        };
        sink.put(&format!("{LOADED_PARTITIONS}{collection_id}/{}", partition.id), stored.encode_to_vec())?;
    }
    for store::Replica { id, resource_group } in load.replicas.iter().cloned() {
        let stored = query::Replica { id, collection_id, resource_group, ..Default::default() };
        sink.put(&format!("{REPLICAS}{collection_id}/{id}"), stored.encode_to_vec())?;
        report.count("replicas");
    }
    Ok(())
}

fn load_info(view: &View<'_>, load: &store::Load, db_id: i64) -> Result<CollectionLoadInfo> {
    // Only a load that has completed has a target version. Milvus may cancel any other load.
    let was_complete = view.serving(load.collection_id)?.target_version != 0;
    let status = if was_complete { LoadStatus::Loaded } else { LoadStatus::Loading };
    let load_type = match load.r#type() {
        store::LoadType::Collection => query::LoadType::LoadCollection,
        _ => query::LoadType::LoadPartition,
    };
    Ok(CollectionLoadInfo {
        collection_id: load.collection_id,
        replica_number: i32::try_from(load.replicas.len()).unwrap_or(i32::MAX),
        status: status.into(),
        field_index_id: view.indexes(load.collection_id)?.iter().map(|index| (index.field_id, index.id)).collect(),
        load_type: load_type.into(),
        load_fields: load.fields.clone(),
        db_id,
        user_specified_replica_mode: load.numbered,
        ..Default::default()
    })
}
