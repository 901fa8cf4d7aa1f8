//! Makes records of resource groups and loads, as Milvus' QueryCoord reads them at its start.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::pb::migration::record::Subject;
use roost_core::pb::migration::serving_record::Kind;
use roost_core::pb::migration::{Load, ResourceGroups, ServingRecord};
use roost_core::pb::query::{self, CollectionLoadInfo, LoadStatus, PartitionLoadInfo};
use roost_core::pb::{milvus, store};
use roost_core::state::limits::MAX_REPLICAS;
use roost_core::state::system_field::FIRST_USER_ID;
use roost_core::state::{DEFAULT_GROUP, GroupConfig};

use super::{GROUPS, LOADED_PARTITIONS, LOADS, OLD_REPLICAS, REPLICAS};
use crate::catalogue::{Catalogue, Known};
use crate::{Meta, Records, Report, Result};

/// Replicas by collection and id, with their groups.
type Replicas = BTreeMap<i64, BTreeMap<i64, String>>;

struct Importer<'a> {
    meta: &'a Meta<'a>,
    groups: BTreeSet<String>,
    replicas: Replicas,
    records: &'a mut dyn Records,
    report: &'a mut Report,
}

pub(crate) fn import(
    meta: &Meta<'_>,
    catalogue: &Catalogue,
    records: &mut dyn Records,
    report: &mut Report,
) -> Result<()> {
    let groups = BTreeSet::from([DEFAULT_GROUP.to_owned()]);
    let mut importer = Importer { meta, groups, replicas: replicas(meta)?, records, report };
    importer.add_groups()?;
    for entry in meta.scan(LOADS) {
        let info: CollectionLoadInfo = entry?.decode()?;
        match catalogue.collections.get(&info.collection_id) {
            Some(known) if known.row.state() == store::CollectionState::Created => importer.add_load(known, &info)?,
            _ => importer.report.leave("loads of dropped collections"),
        }
    }
    for _ in importer.replicas.values().flatten() {
        importer.report.leave("replicas of collections that are not loaded");
    }
    Ok(())
}

fn replicas(meta: &Meta<'_>) -> Result<Replicas> {
    let mut replicas = Replicas::new();
    for entry in meta.scan(OLD_REPLICAS) {
        let old: milvus::ReplicaInfo = entry?.decode()?;
        replicas.entry(old.collection_id).or_default().insert(old.replica_id, String::new());
    }
    for entry in meta.scan(REPLICAS) {
        let replica: query::Replica = entry?.decode()?;
        replicas.entry(replica.collection_id).or_default().insert(replica.id, replica.resource_group);
    }
    Ok(replicas)
}

impl Importer<'_> {
    fn add(&mut self, title: &str, kind: Kind) -> Result<()> {
        let record = ServingRecord { kind: Some(kind) };
        if let Err(rejection) = record.check() {
            self.report.refusals.add(format!("{title}: Roost cannot hold it: {rejection}"));
            return Ok(());
        }
        self.records.add(Subject::Serving(record))
    }

    fn add_groups(&mut self) -> Result<()> {
        let mut groups = Vec::new();
        for entry in self.meta.scan(GROUPS) {
            let group = group(&entry?.decode()?);
            self.report.count("resource groups");
            self.groups.insert(group.name.clone());
            groups.push(group);
        }
        self.add("the resource groups", Kind::Groups(ResourceGroups { groups }))
    }

    fn add_load(&mut self, known: &Known, info: &CollectionLoadInfo) -> Result<()> {
        let loaded = self.loaded_partitions(known)?;
        if loaded.is_empty() || info.replica_number < 1 {
            self.report.leave("loads without partitions or replicas");
            return Ok(());
        }
        let title = format!("the load of the collection {} ({})", known.row.name, known.row.id);
        let was_complete = info.status() == LoadStatus::Loaded;
        if !was_complete {
            self.report.unfinished.add(format!("{title} begins again"));
        }
        let mut row = load(known, info, &loaded)?;
        row.replicas = self.replicas_of(&title, info);
        self.report.count("loads");
        self.add(&title, Kind::Load(Load { row: Some(row), was_complete }))
    }

    fn loaded_partitions(&mut self, known: &Known) -> Result<BTreeSet<i64>> {
        let mut loaded = BTreeSet::new();
        for entry in self.meta.scan(&format!("{LOADED_PARTITIONS}{}/", known.row.id)) {
            let info: PartitionLoadInfo = entry?.decode()?;
            if known.partitions.contains(&info.partition_id) {
                loaded.insert(info.partition_id);
            } else {
                self.report.leave("loads of dropped partitions");
            }
        }
        Ok(loaded)
    }

    fn replicas_of(&mut self, title: &str, info: &CollectionLoadInfo) -> Vec<store::Replica> {
        let mut found = Vec::from_iter(self.replicas.remove(&info.collection_id).unwrap_or_default());
        if found.is_empty() {
            self.report.changed.add(format!("{title} has lost its replicas, and gets new ones in {DEFAULT_GROUP}"));
            let count = usize::try_from(info.replica_number).unwrap_or(1);
            found.resize(count.min(MAX_REPLICAS), (0, String::new()));
        }
        let mut replicas = Vec::new();
        for (id, group) in found {
            if !group.is_empty() && !self.groups.contains(&group) {
                self.report.changed.add(format!("{title} moves from the missing group {group} to {DEFAULT_GROUP}"));
            }
            let resource_group = if self.groups.contains(&group) { group } else { DEFAULT_GROUP.to_owned() };
            self.report.count("replicas");
            replicas.push(store::Replica { id, resource_group });
        }
        replicas
    }
}

/// Returns the row without its replicas.
fn load(known: &Known, info: &CollectionLoadInfo, loaded: &BTreeSet<i64>) -> Result<store::Load> {
    let (kind, partitions) = match info.load_type() {
        query::LoadType::LoadCollection => {
            (store::LoadType::Collection, known.partitions.difference(loaded).copied().collect())
        }
        _ => (store::LoadType::Partitions, loaded.iter().copied().collect()),
    };
    // Milvus keeps no time of a load. An index that is younger than the load would count as still being built.
    let ts = known.indexes.values().map(|index| index.created_ts).fold(known.row.created_ts, u64::max);
    Ok(store::Load {
        collection_id: known.row.id,
        r#type: kind.into(),
        partitions,
        fields: fields(known, &info.load_fields)?,
        replicas: Vec::new(),
        created_ts: ts,
        updated_ts: ts,
        requested_ts: 0,
        numbered: info.user_specified_replica_mode,
    })
}

/// A load from before Milvus 2.4 lists no fields, and has all.
fn fields(known: &Known, listed: &[i64]) -> Result<Vec<i64>> {
    let schema = known.row.decoded_schema()?;
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let all = schema.fields.iter().chain(members).map(|field| field.field_id);
    let is_loaded = |id: &i64| if listed.is_empty() { *id >= FIRST_USER_ID } else { listed.contains(id) };
    Ok(all.filter(is_loaded).collect::<BTreeSet<i64>>().into_iter().collect())
}

fn group(stored: &query::ResourceGroup) -> store::ResourceGroup {
    let requests = if stored.name == DEFAULT_GROUP { 0 } else { stored.capacity };
    let of_capacity = GroupConfig { requests, limits: stored.capacity, ..GroupConfig::default() };
    stored.config.as_ref().map_or(of_capacity, GroupConfig::from).named(&stored.name)
}
