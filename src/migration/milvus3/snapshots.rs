//! Migrates Milvus' collection snapshots. Its etcd has only their names and pins. The leader reads the rest from the
//! object store after the import, and until then deletes no file of their collections.

use roost_state_machine::pb::data::{SnapshotInfo, SnapshotState};
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store;
use roost_state_machine::state::physical_ms;

use crate::catalog::Catalog;
use crate::{MetaKv, MigrationReport, RecordSink, Result};

/// Followed by `<collection>/<id>`.
pub(super) const PREFIX: &str = "datacoord-meta/snapshot/";

pub(super) fn import(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    for entry in meta.scan(PREFIX) {
        let entry = entry?;
        let info: SnapshotInfo = entry.decode()?;
        if entry.ids()? != [info.collection_id, info.id] {
            return Err(entry.damaged("the ids in its value differ"));
        }
        let collection = catalog.collections.get(&info.collection_id).map(|entry| &entry.row);
        let is_orphan = collection.is_none() && info.pin_ids.is_empty();
        if is_orphan || matches!(info.state(), SnapshotState::Pending | SnapshotState::Deleting) {
            report.skip("snapshots that are unfinished or dropped");
            continue;
        }
        let database = collection.and_then(|row| catalog.databases.get(&row.database_id));
        records.add(Subject::Snapshot(store::CollectionSnapshot {
            database: database.map(|row| row.name.clone()).unwrap_or_default(),
            collection: collection.map(|row| row.name.clone()).unwrap_or_default(),
            ..to_row(info)
        }))?;
        report.count("snapshots of collections");
    }
    Ok(())
}

fn to_row(mut info: SnapshotInfo) -> store::CollectionSnapshot {
    let timestamp = info.create_ts.cast_unsigned();
    // Older versions have only the earliest timestamp.
    if info.channel_seek_positions.is_empty() {
        info.channel_seek_positions.push(MsgPosition { timestamp, ..MsgPosition::default() });
    }
    let pin = |id: &i64| {
        let expires_ms = info.pin_expire_at_ms.get(id).map_or(0, |ms| ms.unsigned_abs());
        store::SnapshotPin { id: *id, expires_ms, of_restore: false }
    };
    store::CollectionSnapshot {
        id: info.id,
        collection_id: info.collection_id,
        pins: info.pin_ids.iter().map(pin).collect(),
        name: info.name,
        description: info.description,
        created_ms: physical_ms(timestamp),
        protected_until_ms: info.compaction_expire_time.saturating_mul(1000),
        positions: info.channel_seek_positions,
        ..Default::default()
    }
}
