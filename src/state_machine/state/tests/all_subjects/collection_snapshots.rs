//! Generates random commands for collection snapshots, their restores and their exports.

use prost::Message;

use super::data;
use super::picker::Picker;
use crate::pb::store::{SnapshotBatch, WorkerRole};
use crate::state::cluster::worker::has_milvus3;
use crate::state::data::collection_snapshot::*;
use crate::state::engine::tables::{CHECKPOINTS, COLLECTIONS, SEGMENTS};
use crate::state::tests::worker::registration;
use crate::state::{Command, DdlLimits, RegisterWorker, Rules, WorkerCommand};

pub fn any(picker: &mut Picker<'_>) -> Option<Command> {
    if !has_milvus3(&picker.world.tables).unwrap() {
        let node = RegisterWorker { version: "3.0.0".into(), ..registration("copier", WorkerRole::DataNode) };
        return Some(Command::Worker(WorkerCommand::Register(node)));
    }
    if picker.world.apply_version >= 12 && picker.one_in(4) {
        return bundle_command(picker).map(Command::CollectionSnapshot);
    }
    if let Some(((collection_id, id), _)) = picker.row(&FLUSHING).filter(|_| picker.one_in(4)) {
        let tables = &picker.world.tables;
        let checkpoint = |vchannel: String| {
            let ts = CHECKPOINTS.get(tables, &vchannel).unwrap()?.position?.timestamp;
            Some((vchannel, ts))
        };
        let cut =
            COLLECTIONS.get(tables, &collection_id).unwrap()?.vchannels.into_iter().filter_map(checkpoint).collect();
        return Some(Command::CollectionSnapshot(SnapshotCommand::Cut(CutSnapshot { id, cut })));
    }
    // A restore has many steps, and its collection is soon dropped.
    if Rules::at(picker.world.apply_version).snapshots_are_cuts() && picker.row(&TASKS).is_some() && picker.one_in(2) {
        return task_command(picker).map(Command::CollectionSnapshot);
    }
    Some(Command::CollectionSnapshot(match picker.below(32) {
        0..=6 => return create_snapshot(picker),
        7..=11 => snapshot_command(picker)?,
        12 => SnapshotCommand::Unpin(UnpinSnapshot { pin: picker.row(&PINS)?.0 }),
        13..=21 => {
            let due = SnapshotView::new(&picker.world.tables).due(picker.world.view().clock_ms().unwrap(), 9).unwrap();
            SnapshotCommand::Advance(AdvanceSnapshot { id: picker.pick(&due)? })
        }
        _ => task_command(picker)?,
    }))
}

/// Prefers a collection with segments, and first saves the checkpoints that its snapshot needs.
fn create_snapshot(picker: &mut Picker<'_>) -> Option<Command> {
    let tables = &picker.world.tables;
    let filled = picker.row(&SEGMENTS).and_then(|(_, row)| COLLECTIONS.get(tables, &row.collection_id).unwrap());
    let collection = filled.or_else(|| picker.collection())?;
    for vchannel in collection.vchannels {
        if CHECKPOINTS.get(tables, &vchannel).unwrap().is_none() || picker.one_in(4) {
            return data::checkpoint(picker, vchannel).map(Command::Segment);
        }
    }
    let is_cut = Rules::at(picker.world.apply_version).snapshots_are_cuts() && picker.one_in(3);
    let snapshot = CreateSnapshot {
        collection_id: collection.id,
        name: picker.name(&["s", "t", "u", "v"]),
        description: String::new(),
        protection_ms: picker.pick(&[0, 0, 20_000])?,
    };
    Some(if is_cut { BeginSnapshot { snapshot }.into() } else { snapshot.into() })
}

fn snapshot_command(picker: &mut Picker<'_>) -> Option<SnapshotCommand> {
    let ((collection_id, name), _) = picker.row(&NAMES)?;
    Some(match picker.below(7) {
        0 | 1 => SnapshotCommand::Drop(DropSnapshot { collection_id, name }),
        2 => SnapshotCommand::Pin(PinSnapshot { collection_id, name, for_ms: picker.pick(&[0, 20_000])? }),
        _ => {
            let database = String::new();
            let new_name = picker.name(&["a", "b", "c", "restored"]);
            let ts = picker.ts;
            let limits = DdlLimits::default();
            SnapshotCommand::Restore(RestoreSnapshot { collection_id, name, database, new_name, ts, limits })
        }
    })
}

fn task_command(picker: &mut Picker<'_>) -> Option<SnapshotCommand> {
    let ((job, task), row) = picker.row(&TASKS)?;
    Some(match picker.below(12) {
        0 => SnapshotCommand::Fail(FailSnapshotJob { job, reason: "r".into() }),
        1..=8 if row.node != 0 => {
            SnapshotCommand::Finish(FinishCopy { job, task, attempt: picker.attempt(row.attempt) })
        }
        _ => SnapshotCommand::Assign(AssignCopy { job, task, node: 7, node_revision: 1 }),
    })
}

/// The cluster's own snapshots serve as bundles. A segment of another snapshot is like a damaged file.
fn bundle_command(picker: &mut Picker<'_>) -> Option<SnapshotCommand> {
    let address = BundleAddress { uri: "u".into(), spec: "x".into() };
    Some(match picker.below(12) {
        0 => {
            let ((collection_id, name), _) = picker.row(&NAMES)?;
            SnapshotCommand::Export(ExportSnapshot { collection_id, name, address })
        }
        1 => SnapshotCommand::Fail(FailSnapshotJob { job: picker.row(&EXPORTS)?.0, reason: "r".into() }),
        2 | 3 => {
            let job = picker.row(&EXPORTS)?.0;
            let is_complete = picker.one_in(2);
            SnapshotCommand::ReportExport(ExportProgress { job, files: 2, is_complete, ..Default::default() })
        }
        4 | 5 => {
            let SnapshotCommand::Restore(restore) = snapshot_command(picker)? else { return None };
            let files_dir = String::new();
            let definition = picker.row(&DEFINITIONS)?.1.encode_to_vec();
            SnapshotCommand::RestoreBundle(Box::new(RestoreBundle { address, files_dir, definition, restore }))
        }
        6..=9 => {
            let segments = Vec::from_iter(picker.row(&SNAPSHOT_SEGMENTS).map(|(_, member)| member));
            let batch = SnapshotBatch { definition: None, segments }.encode_to_vec();
            SnapshotCommand::Ingest(IngestBatch {
                id: picker.row(&JOBS)?.1.snapshot_id,
                batch,
                is_last: picker.one_in(2),
            })
        }
        _ => picker.row(&TASKS).map(|((job, task), _)| SnapshotCommand::Claim(ClaimCopy { job, task }))?,
    })
}
