//! Converts DataCoord's keys into import records.

use std::collections::BTreeSet;

use roost_state_machine::pb::data::FileResourceInfo;
use roost_state_machine::pb::migration::data_record::Kind;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{self, DataRecord};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store;
use roost_state_machine::state::data::segment::collection_of;

use super::lineage::Lineage;
use super::{CHECKPOINTS, PARTITION_STATS, jobs, path, segments, tasks};
use crate::catalog::{Catalog, LiveCollection};
use crate::keys::KvEntry;
use crate::{MetaKv, MigrationReport, RecordSink, Result};

const UNUSED_STATS: &str = "statistics of partitions that no query reads";

pub(crate) fn import(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let mut lineage = Lineage::read(meta, catalog, report)?;
    let compactions = tasks::pending_compactions(meta, report)?;
    for task in &compactions {
        tasks::repair(meta, task, &mut lineage)?;
    }
    jobs::import(meta, catalog, &mut lineage, records, report)?;
    lineage.resolve(report);
    for task in &compactions {
        tasks::report_compaction(task, &lineage, report);
    }
    tasks::report_stats_tasks(meta, report)?;
    import_checkpoints(meta, catalog, records, report)?;
    segments::import(meta, catalog, &lineage, records, report)?;
    let abandoned = compactions.iter().filter(|task| tasks::is_abandoned(task, &lineage));
    import_partition_stats(meta, catalog, &abandoned.map(|task| task.plan_id).collect(), records, report)?;
    report_file_resources(meta, report)
}

pub(super) fn add(records: &mut dyn RecordSink, kind: Kind) -> Result<()> {
    records.add(Subject::Data(DataRecord { kind: Some(kind) }))
}

fn find_collection<'c>(catalog: &'c Catalog, vchannel: &str) -> Option<&'c LiveCollection> {
    let collection = catalog.collections.get(&collection_of(vchannel)?)?;
    collection.row.vchannels.iter().any(|name| name == vchannel).then_some(collection)
}

fn import_checkpoints(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let mut saved = BTreeSet::new();
    for entry in meta.scan(path::CHECKPOINTS) {
        let entry = entry?;
        if find_collection(catalog, entry.suffix()).is_none() {
            report.skip("checkpoints of dropped collections");
            continue;
        }
        // Milvus 2.2 stored the name of the pchannel.
        let position = MsgPosition { channel_name: entry.suffix().to_owned(), ..entry.decode()? };
        saved.insert(position.channel_name.clone());
        add(records, Kind::Checkpoint(store::Checkpoint { position: Some(position) }))?;
        report.count(CHECKPOINTS);
    }
    // A vchannel without a saved checkpoint is read from its collection's start position.
    let starts = catalog.collections.values().flat_map(|collection| &collection.row.start_positions);
    for position in starts.filter(|position| !saved.contains(&position.channel_name)) {
        add(records, Kind::Checkpoint(store::Checkpoint { position: Some(position.clone()) }))?;
    }
    Ok(())
}

/// A stats version is the plan id of the clustering compaction that wrote it. Versions in `abandoned` are skipped.
fn import_partition_stats(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    abandoned: &BTreeSet<i64>,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let mut unused = 0_usize;
    for entry in meta.scan(path::PARTITION_STATS) {
        entry?;
        unused += 1;
    }
    for entry in meta.scan(path::CURRENT_STATS) {
        let entry = entry?;
        let [_, partition_id] = entry.ids()?;
        let vchannel = entry.suffix().splitn(3, '/').nth(2).unwrap_or_default().to_owned();
        let has_partition =
            find_collection(catalog, &vchannel).is_some_and(|owner| owner.partitions.contains(&partition_id));
        let mut versions = stats_versions(meta, &entry)?;
        versions.retain(|version| !abandoned.contains(version));
        let Some(version) = versions.pop().filter(|_| has_partition) else {
            report.skip(UNUSED_STATS);
            continue;
        };
        let previous = versions.pop();
        unused = unused.saturating_sub(1 + usize::from(previous.is_some()));
        let row = Some(store::PartitionStats { version, previous: previous.unwrap_or_default() });
        add(records, Kind::PartitionStats(migration::PartitionStats { vchannel, partition_id, row }))?;
        report.count(PARTITION_STATS);
    }
    for _ in 0..unused {
        report.skip(UNUSED_STATS);
    }
    Ok(())
}

/// Returns the versions of a partition's statistics up to the current one, in order.
fn stats_versions(meta: &MetaKv<'_>, current: &KvEntry) -> Result<Vec<i64>> {
    let latest = str::from_utf8(&current.value).ok().and_then(|text| text.parse::<i64>().ok());
    let latest = latest.ok_or_else(|| current.damaged("its value is not a number"))?;
    let mut versions = Vec::new();
    for entry in meta.scan(&format!("{}{}/", path::PARTITION_STATS, current.suffix())) {
        let [version] = entry?.ids()?;
        versions.extend((version <= latest).then_some(version));
    }
    versions.sort_unstable();
    Ok(versions)
}

fn report_file_resources(meta: &MetaKv<'_>, report: &mut MigrationReport) -> Result<()> {
    for entry in meta.scan(path::FILE_RESOURCES) {
        let FileResourceInfo { name, path, .. } = entry?.decode()?;
        report.changed.add(format!("Roost has no file resources: {name:?} is left out, and its file {path:?} stays."));
    }
    Ok(())
}
