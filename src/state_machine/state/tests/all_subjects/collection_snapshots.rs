//! Random commands about snapshots of collections and their restores.

use super::data;
use super::dice::Dice;
use crate::pb::store::WorkerRole;
use crate::state::collection_snapshot::*;
use crate::state::tables::{CHECKPOINTS, COLLECTIONS, SEGMENTS};
use crate::state::tests::worker::registration;
use crate::state::worker::knows_3;
use crate::state::{Command, Limits, RegisterWorker, WorkerCommand};

pub fn any(dice: &mut Dice<'_>) -> Option<Command> {
    if !knows_3(&dice.world.tables).unwrap() {
        let node = RegisterWorker { version: "3.0.0".into(), ..registration("copier", WorkerRole::DataNode) };
        return Some(Command::Worker(WorkerCommand::Register(node)));
    }
    Some(Command::CollectionSnapshot(match dice.below(32) {
        0..=6 => return take(dice),
        7..=11 => of_snapshot(dice)?,
        12 => SnapshotCommand::Unpin { pin: dice.row(&PINS)?.0 },
        13..=21 => {
            let due = SnapshotView::new(&dice.world.tables).due(dice.world.view().clock_ms().unwrap(), 9).unwrap();
            SnapshotCommand::Tend { id: dice.pick(&due)? }
        }
        _ => of_task(dice)?,
    }))
}

/// Prefers a collection with segments, and first saves the checkpoints that its snapshot needs.
fn take(dice: &mut Dice<'_>) -> Option<Command> {
    let tables = &dice.world.tables;
    let filled = dice.row(&SEGMENTS).and_then(|(_, row)| COLLECTIONS.get(tables, &row.collection_id).unwrap());
    let collection = filled.or_else(|| dice.collection())?;
    for vchannel in collection.vchannels {
        if CHECKPOINTS.get(tables, &vchannel).unwrap().is_none() || dice.one_in(4) {
            return data::checkpoint(dice, vchannel).map(Command::Segment);
        }
    }
    Some(Command::CollectionSnapshot(SnapshotCommand::Create(CreateSnapshot {
        collection_id: collection.id,
        name: dice.name(&["s", "t", "u", "v"]),
        description: String::new(),
        protection_ms: dice.pick(&[0, 0, 20_000])?,
    })))
}

fn of_snapshot(dice: &mut Dice<'_>) -> Option<SnapshotCommand> {
    let ((collection_id, name), _) = dice.row(&NAMES)?;
    Some(match dice.below(7) {
        0 | 1 => SnapshotCommand::Drop { collection_id, name },
        2 => SnapshotCommand::Pin { collection_id, name, for_ms: dice.pick(&[0, 20_000])? },
        _ => {
            let (database, new_name) = (String::new(), dice.name(&["a", "b", "c", "restored"]));
            let (ts, limits) = (dice.ts, Limits::default());
            SnapshotCommand::Restore(RestoreSnapshot { collection_id, name, database, new_name, ts, limits })
        }
    })
}

fn of_task(dice: &mut Dice<'_>) -> Option<SnapshotCommand> {
    let ((job, task), row) = dice.row(&TASKS)?;
    Some(match dice.below(12) {
        0 => SnapshotCommand::Fail { job, reason: "r".into() },
        1..=8 if row.node != 0 => SnapshotCommand::Finish { job, task, attempt: dice.attempt(row.attempt) },
        _ => SnapshotCommand::Assign(AssignCopy { job, task, node: 7, node_revision: 1 }),
    })
}
