//! Checks pchannels and broadcasts.

use super::checker::{Checker, in_key, listed};
use crate::pb::store::{self, BroadcastTask, PChannelState};
use crate::state::ChannelNames;
use crate::state::broadcast::LockName;
use crate::state::tables::*;

pub(super) fn check(checker: &mut Checker<'_>) {
    pchannels(checker);
    broadcasts(checker);
    checker.each(&REPLICATION, |_, (), replication| replication.decoded().map(drop));
}

fn pchannels(checker: &mut Checker<'_>) {
    checker.count(&STREAMING);
    checker.each(&PCHANNEL_ROWS, |row, name, pchannel| {
        row.require(pchannel.name == *name, "its name differs from its key");
        let count = STREAMING.get_or_default(row.read, &())?.pchannels;
        let number = ChannelNames::read(row.read)?.number(name);
        row.require(number.is_some_and(|number| u32::from(number) < count), "it is not among the counted pchannels");
        Ok(())
    });
    let assigning =
        |name: &String, row: store::PChannel| (row.state() == PChannelState::Assigning).then(|| listed(name.clone()));
    checker.index((&PCHANNEL_ROWS, &PCHANNELS_ASSIGNING), assigning, |name, _| name.clone());
    checker.each(&PCHANNEL_TERMS, |row, (name, term), _| {
        let pchannel = row.refers(&PCHANNEL_ROWS, &name.clone().into())?;
        row.require(pchannel.is_none_or(|pchannel| *term <= pchannel.term), "the pchannel has not reached this term");
        Ok(())
    });
}

fn broadcasts(checker: &mut Checker<'_>) {
    let state = |id: &i64, task: BroadcastTask| [listed((in_key(task.state), *id))];
    checker.index((&BROADCASTS, &BROADCAST_STATES), state, |(_, id), _| *id);
    let subject = |id: &i64, task: BroadcastTask| {
        (task.is_pending() && task.subject_id != 0).then(|| listed((task.subject_id, *id)))
    };
    checker.index((&BROADCASTS, &SUBJECT_BROADCASTS), subject, |(_, id), _| *id);
    let locks = |id: &i64, task: BroadcastTask| {
        let held = task.locks().iter().filter(|_| task.is_pending());
        held.map(|key| listed((LockName::from(key), u8::from(key.shared), *id))).collect::<Vec<_>>()
    };
    checker.index((&BROADCASTS, &BROADCAST_LOCKS), locks, |(_, _, id), _| *id);
    checker.each(&BROADCAST_MESSAGES, |row, id, _| {
        let task = row.refers(&BROADCASTS, id)?;
        row.require(task.is_none_or(|task| task.is_pending()), "its broadcast has ended");
        Ok(())
    });
    let mut totals = store::BroadcastTotals::default();
    checker.each(&BROADCASTS, |row, id, task| {
        if !task.is_pending() {
            totals.tombstones += 1;
            return Ok(());
        }
        totals.pending += 1;
        totals.pending_bytes = totals.pending_bytes.saturating_add(task.bytes);
        row.needs(&BROADCAST_MESSAGES, id)
    });
    checker.sums(&BROADCAST_TOTALS, [((), totals)].into());
}
