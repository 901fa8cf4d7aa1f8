//! Converts resource groups and loads into import records, reading them as Milvus' QueryCoord does at startup.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::serving_record::Kind;
use roost_state_machine::pb::migration::{Load, ResourceGroups, ServingRecord};
use roost_state_machine::pb::query::{self, CollectionLoadInfo, LoadStatus, PartitionLoadInfo};
use roost_state_machine::pb::{milvus, store};
use roost_state_machine::state::catalog::system_field::FIRST_USER_ID;
use roost_state_machine::state::engine::limits::MAX_REPLICAS;
use roost_state_machine::state::{DEFAULT_GROUP, GroupConfig};

use super::{GROUPS, LOADED_PARTITIONS, LOADS, OLD_REPLICAS, REPLICAS};
use crate::catalog::{Catalog, LiveCollection};
use crate::{MetaKv, MigrationReport, RecordSink, Result};

/// By collection id and replica id.
type Replicas = BTreeMap<i64, BTreeMap<i64, query::Replica>>;

struct Importer<'a> {
    meta: &'a MetaKv<'a>,
    groups: BTreeSet<String>,
    replicas: Replicas,
    records: &'a mut dyn RecordSink,
    report: &'a mut MigrationReport,
}

pub(crate) fn import(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let groups = BTreeSet::from([DEFAULT_GROUP.to_owned()]);
    let mut importer = Importer { meta, groups, replicas: read_replicas(meta)?, records, report };
    importer.add_groups()?;
    for entry in meta.scan(LOADS) {
        let info: CollectionLoadInfo = entry?.decode()?;
        match catalog.collections.get(&info.collection_id) {
            Some(entry) if entry.row.state() == store::CollectionState::Created => importer.add_load(entry, &info)?,
            _ => importer.report.skip("loads of dropped collections"),
        }
    }
    for _ in importer.replicas.values().flatten() {
        importer.report.skip("replicas of collections that are not loaded");
    }
    Ok(())
}

fn read_replicas(meta: &MetaKv<'_>) -> Result<Replicas> {
    let mut replicas = Replicas::new();
    for entry in meta.scan(OLD_REPLICAS) {
        let old: milvus::ReplicaInfo = entry?.decode()?;
        replicas.entry(old.collection_id).or_default().insert(old.replica_id, query::Replica::default());
    }
    for entry in meta.scan(REPLICAS) {
        let replica: query::Replica = entry?.decode()?;
        replicas.entry(replica.collection_id).or_default().insert(replica.id, replica);
    }
    Ok(replicas)
}

impl Importer<'_> {
    fn add(&mut self, label: &str, kind: Kind) -> Result<()> {
        let record = ServingRecord { kind: Some(kind) };
        if let Err(rejection) = record.validate() {
            self.report.refusals.add(format!("{label}: Roost cannot hold it: {rejection}"));
            return Ok(());
        }
        self.records.add(Subject::Serving(record))
    }

    fn add_groups(&mut self) -> Result<()> {
        let mut groups = Vec::new();
        for entry in self.meta.scan(GROUPS) {
            let group = to_group(&entry?.decode()?);
            self.report.count("resource groups");
            self.groups.insert(group.name.clone());
            groups.push(group);
        }
        self.add("the resource groups", Kind::Groups(ResourceGroups { groups }))
    }

    fn add_load(&mut self, collection: &LiveCollection, info: &CollectionLoadInfo) -> Result<()> {
        let loaded = self.loaded_partitions(collection)?;
        if loaded.is_empty() || info.replica_number < 1 {
            self.report.skip("loads without partitions or replicas");
            return Ok(());
        }
        let label = format!("the load of the collection {} ({})", collection.row.name, collection.row.id);
        let was_complete = info.status() == LoadStatus::Loaded;
        if !was_complete {
            self.report.unfinished.add(format!("{label} begins again"));
        }
        let mut row = to_load(collection, info, &loaded)?;
        let stored = self.replicas.get(&info.collection_id).filter(|stored| stored.len() > 1);
        let replicas = stored.into_iter().flatten().map(|(id, replica)| replica_nodes(*id, replica)).collect();
        row.replicas = self.take_replicas(&label, info);
        self.report.count("loads");
        self.add(&label, Kind::Load(Load { row: Some(row), was_complete, replicas }))
    }

    fn loaded_partitions(&mut self, collection: &LiveCollection) -> Result<BTreeSet<i64>> {
        let mut loaded = BTreeSet::new();
        for entry in self.meta.scan(&format!("{LOADED_PARTITIONS}{}/", collection.row.id)) {
            let info: PartitionLoadInfo = entry?.decode()?;
            if collection.partitions.contains(&info.partition_id) {
                loaded.insert(info.partition_id);
            } else {
                self.report.skip("loads of dropped partitions");
            }
        }
        Ok(loaded)
    }

    fn take_replicas(&mut self, label: &str, info: &CollectionLoadInfo) -> Vec<store::Replica> {
        let mut stored = Vec::from_iter(self.replicas.remove(&info.collection_id).unwrap_or_default());
        if stored.is_empty() {
            self.report.changed.add(format!("{label} has lost its replicas, and gets new ones in {DEFAULT_GROUP}"));
            let count = usize::try_from(info.replica_number).unwrap_or(1);
            stored.resize(count.min(MAX_REPLICAS), (0, query::Replica::default()));
        }
        let mut replicas = Vec::new();
        for (id, query::Replica { resource_group: group, .. }) in stored {
            if !group.is_empty() && !self.groups.contains(&group) {
                self.report.changed.add(format!("{label} moves from the missing group {group} to {DEFAULT_GROUP}"));
            }
            let resource_group = if self.groups.contains(&group) { group } else { DEFAULT_GROUP.to_owned() };
            self.report.count("replicas");
            replicas.push(store::Replica { id, resource_group });
        }
        replicas
    }
}

/// The nodes that a replica is giving up still have its data.
fn replica_nodes(id: i64, replica: &query::Replica) -> store::ServingReplica {
    store::ServingReplica {
        id,
        nodes: sorted(replica.nodes.iter().chain(&replica.ro_nodes)),
        streaming_nodes: sorted(replica.rw_sq_nodes.iter().chain(&replica.ro_sq_nodes)),
        delegators: Vec::new(),
    }
}

fn sorted<'a>(nodes: impl IntoIterator<Item = &'a i64>) -> Vec<i64> {
    nodes.into_iter().copied().collect::<BTreeSet<i64>>().into_iter().collect()
}

/// Converts a load without its replicas. For a collection load, `partitions` lists the partitions that are not loaded.
fn to_load(collection: &LiveCollection, info: &CollectionLoadInfo, loaded: &BTreeSet<i64>) -> Result<store::Load> {
    let (kind, partitions) = match info.load_type() {
        query::LoadType::LoadCollection => {
            (store::LoadType::Collection, collection.partitions.difference(loaded).copied().collect())
        }
        _ => (store::LoadType::Partitions, loaded.iter().copied().collect()),
    };
    // Milvus stores no load time. Use the latest index creation time: an index newer than the load counts as building.
    let ts = collection.indexes.values().map(|index| index.created_ts).fold(collection.row.created_ts, u64::max);
    Ok(store::Load {
        collection_id: collection.row.id,
        r#type: kind.into(),
        partitions,
        fields: loaded_fields(collection, &info.load_fields)?,
        replicas: Vec::new(),
        created_ts: ts,
        updated_ts: ts,
        requested_ts: 0,
        is_adopted: false,
        numbered: info.user_specified_replica_mode,
    })
}

/// A load from before Milvus 2.4 has no field list, which means all fields.
fn loaded_fields(collection: &LiveCollection, load_fields: &[i64]) -> Result<Vec<i64>> {
    let schema = collection.row.decoded_schema()?;
    let subfields = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let field_ids = schema.fields.iter().chain(subfields).map(|field| field.field_id);
    let is_loaded = |id: &i64| if load_fields.is_empty() { *id >= FIRST_USER_ID } else { load_fields.contains(id) };
    Ok(field_ids.filter(is_loaded).collect::<BTreeSet<i64>>().into_iter().collect())
}

fn to_group(stored: &query::ResourceGroup) -> store::ResourceGroup {
    let requests = if stored.name == DEFAULT_GROUP { 0 } else { stored.capacity };
    let legacy_config = GroupConfig { requests, limits: stored.capacity, ..GroupConfig::default() };
    let row = stored.config.as_ref().map_or(legacy_config, GroupConfig::from).to_row(&stored.name);
    store::ResourceGroup { nodes: sorted(&stored.nodes), ..row }
}
