//! Generates random commands for restores to a moment.

use prost::Message;

use super::data;
use super::picker::Picker;
use crate::pb::store::{self, RestoreStage};
use crate::state::data::collection_snapshot::*;
use crate::state::data::history::{HISTORIES, PruneHistory, RecordLead};
use crate::state::data::import::WrittenSegment;
use crate::state::engine::tables::{COLLECTIONS, SEGMENTS};
use crate::state::{Command, DdlLimits, physical_ms};

pub fn any(picker: &mut Picker<'_>) -> Option<Command> {
    let open = picker.rows(&JOBS).into_iter().map(|(_, job)| job).find(|job| job.at_ms != 0 && !job.has_ended());
    if let Some(job) = open.filter(|_| !picker.one_in(8)) {
        return next_step(picker, &job);
    }
    let now_ms = picker.world.view().clock_ms().unwrap();
    Some(match picker.below(6) {
        // The random timestamps are decades ahead of the clock, so only leads relate the two.
        0 | 1 => RecordLead { since_ms: now_ms, start_ms: physical_ms(picker.ts) }.into(),
        2 => PruneHistory { collections: picker.keys(&HISTORIES, 3), drop_tolerance_ms: 20_000 }.into(),
        _ => restore(picker)?,
    })
}

fn restore(picker: &mut Picker<'_>) -> Option<Command> {
    let leads = picker.world.view().history().timeline().unwrap()?.leads;
    let restore = RestoreSnapshot {
        collection_id: picker.row(&SEGMENTS)?.1.collection_id,
        name: String::new(),
        database: String::new(),
        new_name: picker.name(&["a", "b", "c", "restored"]),
        ts: picker.ts,
        limits: DdlLimits::default(),
    };
    Some(Box::new(RestoreMoment { at_ms: picker.pick(&leads)?.since_ms, drop_tolerance_ms: u64::MAX, restore }).into())
}

fn next_step(picker: &mut Picker<'_>, job: &store::RestoreJob) -> Option<Command> {
    let tables = &picker.world.tables;
    let snapshot = SNAPSHOTS.get(tables, &job.snapshot_id).unwrap().unwrap_or_default();
    let vchannels = COLLECTIONS.get_or_default(tables, &snapshot.collection_id).unwrap().vchannels;
    Some(match job.stage() {
        RestoreStage::Reading if !snapshot.is_flushing() => AdvanceSnapshot { id: snapshot.id }.into(),
        RestoreStage::Reading => match picker.pick(&vchannels).filter(|_| picker.one_in(2)) {
            Some(vchannel) => Command::Segment(data::checkpoint(picker, vchannel)?),
            None => CutSnapshot { id: snapshot.id, cut: Default::default() }.into(),
        },
        RestoreStage::Copying => copy_step(picker, job.id)?,
        _ => AdvanceSnapshot { id: job.id }.into(),
    })
}

fn copy_step(picker: &mut Picker<'_>, job: i64) -> Option<Command> {
    let ((_, task), row) = picker.rows(&TASKS).into_iter().find(|((id, _), task)| *id == job && !task.done)?;
    let finish = FinishCopy { job, task, attempt: picker.attempt(row.attempt) };
    Some(match row.copies.get(1) {
        _ if row.node == 0 || picker.one_in(12) => ClaimCopy { job, task }.into(),
        _ if !row.awaits_trim() => finish.into(),
        Some(output) if !picker.one_in(4) => {
            let files = store::SegmentFiles::default().encode_to_vec();
            let rows = picker.pick(&[0, 5])?;
            FinishTrim {
                finish,
                output: WrittenSegment { id: output.target, rows, manifest_path: String::new(), files },
            }
            .into()
        }
        _ => AssignTrim { job, task, node: 7, node_revision: 1 }.into(),
    })
}
