//! Makes the records of DataCoord's keys.

use std::collections::BTreeSet;

use roost_core::pb::data::FileResourceInfo;
use roost_core::pb::migration::data_record::Kind;
use roost_core::pb::migration::record::Subject;
use roost_core::pb::migration::{self, DataRecord};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::store;
use roost_core::state::segment::collection_of;

use super::lineage::Lineage;
use super::{CHECKPOINTS, PARTITION_STATS, jobs, path, segments, tasks};
use crate::catalogue::{Catalogue, Known};
use crate::keys::Entry;
use crate::{Meta, Records, Report, Result};

const UNUSED_STATS: &str = "statistics of partitions that no query reads";

pub(crate) fn import(
    meta: &Meta<'_>,
    catalogue: &Catalogue,
    records: &mut dyn Records,
    report: &mut Report,
) -> Result<()> {
    let mut lineage = Lineage::read(meta, catalogue, report)?;
    let compactions = tasks::open_compactions(meta, report)?;
    for task in &compactions {
        tasks::repair(meta, task, &mut lineage)?;
    }
    jobs::import(meta, catalogue, &mut lineage, records, report)?;
    lineage.settle(report);
    compactions.iter().for_each(|task| tasks::name_compaction(task, &lineage, report));
    tasks::name_statistics(meta, report)?;
    checkpoints(meta, catalogue, records, report)?;
    segments::import(meta, catalogue, &lineage, records, report)?;
    let abandoned = compactions.iter().filter(|task| tasks::is_abandoned(task, &lineage));
    partition_stats(meta, catalogue, &abandoned.map(|task| task.plan_id).collect(), records, report)?;
    file_resources(meta, report)
}

pub(super) fn add(records: &mut dyn Records, kind: Kind) -> Result<()> {
    records.add(Subject::Data(DataRecord { kind: Some(kind) }))
}

/// Returns the collection that has this vchannel.
fn owner<'c>(catalogue: &'c Catalogue, vchannel: &str) -> Option<&'c Known> {
    let known = catalogue.collections.get(&collection_of(vchannel)?)?;
    known.row.vchannels.iter().any(|own| own == vchannel).then_some(known)
}

fn checkpoints(meta: &Meta<'_>, catalogue: &Catalogue, records: &mut dyn Records, report: &mut Report) -> Result<()> {
    let mut saved = BTreeSet::new();
    for entry in meta.scan(path::CHECKPOINTS) {
        let entry = entry?;
        if owner(catalogue, entry.rest()).is_none() {
            report.leave("checkpoints of dropped collections");
            continue;
        }
        // Milvus 2.2 stored the name of the pchannel.
        let position = MsgPosition { channel_name: entry.rest().to_owned(), ..entry.decode()? };
        saved.insert(position.channel_name.clone());
        add(records, Kind::Checkpoint(store::Checkpoint { position: Some(position) }))?;
        report.count(CHECKPOINTS);
    }
    // Until a node has saved a vchannel, it is read from where its collection begins.
    let beginnings = catalogue.collections.values().flat_map(|known| &known.row.start_positions);
    for position in beginnings.filter(|position| !saved.contains(&position.channel_name)) {
        add(records, Kind::Checkpoint(store::Checkpoint { position: Some(position.clone()) }))?;
    }
    Ok(())
}

/// A version is the id of its clustering, which may be `abandoned`.
fn partition_stats(
    meta: &Meta<'_>,
    catalogue: &Catalogue,
    abandoned: &BTreeSet<i64>,
    records: &mut dyn Records,
    report: &mut Report,
) -> Result<()> {
    let mut unused = 0_usize;
    for entry in meta.scan(path::PARTITION_STATS) {
        entry?;
        unused += 1;
    }
    for entry in meta.scan(path::CURRENT_STATS) {
        let entry = entry?;
        let [_, partition_id] = entry.ids()?;
        let vchannel = entry.rest().splitn(3, '/').nth(2).unwrap_or_default().to_owned();
        let has_place = owner(catalogue, &vchannel).is_some_and(|known| known.partitions.contains(&partition_id));
        let mut versions = versions(meta, &entry)?;
        versions.retain(|version| !abandoned.contains(version));
        let Some(version) = versions.pop().filter(|_| has_place) else {
            report.leave(UNUSED_STATS);
            continue;
        };
        let previous = versions.pop();
        unused = unused.saturating_sub(1 + usize::from(previous.is_some()));
        let row = Some(store::PartitionStats { version, previous: previous.unwrap_or_default() });
        add(records, Kind::PartitionStats(migration::PartitionStats { vchannel, partition_id, row }))?;
        report.count(PARTITION_STATS);
    }
    (0..unused).for_each(|_| report.leave(UNUSED_STATS));
    Ok(())
}

/// Returns the versions of a partition's statistics up to the current one, in order.
fn versions(meta: &Meta<'_>, current: &Entry) -> Result<Vec<i64>> {
    let latest = str::from_utf8(&current.value).ok().and_then(|text| text.parse::<i64>().ok());
    let latest = latest.ok_or_else(|| current.damaged("its value is no number"))?;
    let mut versions = Vec::new();
    for entry in meta.scan(&format!("{}{}/", path::PARTITION_STATS, current.rest())) {
        let [version] = entry?.ids()?;
        versions.extend((version <= latest).then_some(version));
    }
    versions.sort_unstable();
    Ok(versions)
}

fn file_resources(meta: &Meta<'_>, report: &mut Report) -> Result<()> {
    for entry in meta.scan(path::FILE_RESOURCES) {
        let FileResourceInfo { name, path, .. } = entry?.decode()?;
        report.changed.add(format!("Roost has no file resources: {name:?} is left out, and its file {path:?} stays."));
    }
    Ok(())
}
