//! Consistency checks for pchannels and broadcasts.

use super::checker::{Checker, enum_key, index_entry};
use crate::pb::store::{self, BroadcastTask, PChannelState};
use crate::state::ChannelNames;
use crate::state::closing::CLOSING;
use crate::state::engine::tables::*;
use crate::state::streaming::broadcast::LockName;

pub(super) fn check(checker: &mut Checker<'_>) {
    check_pchannels(checker);
    check_broadcasts(checker);
    checker.for_each(&REPLICATION, |_, (), replication| replication.decode_config().map(drop));
}

fn check_pchannels(checker: &mut Checker<'_>) {
    checker.count(&STREAMING);
    checker.for_each(&PCHANNEL_ROWS, |row, name, pchannel| {
        row.require(pchannel.name == *name, "its name differs from its key");
        let count = STREAMING.get_or_default(row.read, &())?.pchannels;
        let number = ChannelNames::read(row.read)?.number(name);
        row.require(number.is_some_and(|number| u32::from(number) < count), "it is not among the counted pchannels");
        Ok(())
    });
    let assigning = |name: &String, row: store::PChannel| {
        (row.state() == PChannelState::Assigning).then(|| index_entry(name.clone()))
    };
    checker.check_index((&PCHANNEL_ROWS, &PCHANNELS_ASSIGNING), assigning, |name, _| name.clone());
    checker.for_each(&PCHANNEL_TERMS, |row, (name, term), _| {
        let pchannel = row.require_get(&PCHANNEL_ROWS, &name.clone().into())?;
        row.require(pchannel.is_none_or(|pchannel| *term <= pchannel.term), "the pchannel has not reached this term");
        Ok(())
    });
}

fn check_broadcasts(checker: &mut Checker<'_>) {
    let state = |id: &i64, task: BroadcastTask| [index_entry((enum_key(task.state), *id))];
    checker.check_index((&BROADCASTS, &BROADCAST_STATES), state, |(_, id), _| *id);
    let subject = |id: &i64, task: BroadcastTask| {
        (task.is_pending() && task.subject_id != 0).then(|| index_entry((task.subject_id, *id)))
    };
    checker.check_index((&BROADCASTS, &SUBJECT_BROADCASTS), subject, |(_, id), _| *id);
    let locks = |id: &i64, task: BroadcastTask| {
        let held = task.locks().iter().filter(|_| task.is_pending());
        held.map(|key| index_entry((LockName::from(key), u8::from(key.shared), *id))).collect::<Vec<_>>()
    };
    checker.check_index((&BROADCASTS, &BROADCAST_LOCKS), locks, |(_, _, id), _| *id);
    checker.for_each(&BROADCAST_MESSAGES, |row, id, _| {
        let task = row.require_get(&BROADCASTS, id)?;
        row.require(task.is_none_or(|task| task.is_pending()), "its broadcast has ended");
        Ok(())
    });
    let mut totals = store::BroadcastTotals::default();
    checker.for_each(&BROADCASTS, |row, id, task| {
        if !task.is_pending() {
            totals.tombstones += 1;
            return Ok(());
        }
        if task.awaits_flush {
            row.require_key(&CLOSING, &task.subject_id)?;
        }
        totals.pending += 1;
        totals.pending_bytes = totals.pending_bytes.saturating_add(task.bytes);
        row.require_key(&BROADCAST_MESSAGES, id)
    });
    checker.compare_totals(&BROADCAST_TOTALS, [((), totals)].into());
}
