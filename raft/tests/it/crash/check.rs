//! Checks a disk after a crash against the output of the process that wrote it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use roost_raft::apply::StateHash;
use roost_raft::storage::mem::MemEngine;
use roost_raft::types::LogEntry;

use super::child::{INDEX_BEFORE_INSTALL, SNAPSHOT, snapshot_entries, test_entry};
use super::harness::CrashedRun;
use crate::support::{Stores, apply, block_on, full_hash, log_id, position};

/// The parsed output of the child.
#[derive(Default, Debug)]
struct History {
    vote: u64,
    /// The terms in which an entry was attempted, by index.
    attempted: BTreeMap<u64, BTreeSet<u64>>,
    /// The terms of entries that were acknowledged and not truncated since, by index.
    acked: BTreeMap<u64, u64>,
    /// The terms of committed entries, by index.
    applied: BTreeMap<u64, u64>,
    purged: u64,
    /// What was applied before the last acknowledged append began.
    stored_commit: u64,
    installing: bool,
    installed: bool,
}

impl History {
    fn parse(output: &[String]) -> Self {
        let mut history = History::default();
        let mut last_acked = 0;
        for line in output {
            let words: Vec<&str> = line.split(' ').collect();
            let numbers: Vec<u64> = words[1..].iter().map(|word| word.parse().unwrap()).collect();
            match (words[0], numbers.as_slice()) {
                ("vote", [term]) => history.vote = *term,
                ("append", [term, first, last]) => {
                    for index in *first..=*last {
                        history.attempted.entry(index).or_default().insert(*term);
                    }
                    last_acked = first - 1;
                }
                ("ack", [term, index]) => {
                    history.acked.extend((last_acked + 1..=*index).map(|index| (index, *term)));
                    last_acked = *index;
                    history.stored_commit = history.applied.keys().next_back().copied().unwrap_or(0);
                }
                ("apply", [term, first, last]) => {
                    history.applied.extend((*first..=*last).map(|index| (index, *term)));
                }
                ("truncate", [keep]) => {
                    history.acked.split_off(&(keep + 1));
                    // The truncated entries may be the only ones that carried the last commit.
                    history.stored_commit = 0;
                }
                ("purge", [upto]) => history.purged = *upto,
                ("install", []) => history.installing = true,
                ("installed", []) => history.installed = true,
                ("truncated", _) | ("done", []) => {}
                other => panic!("unexpected output of the child: {other:?}"),
            }
        }
        history
    }
}

fn ensure(condition: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(message()) }
}

/// Returns the hash of the state after these entries.
fn expected_hash(entries: Vec<LogEntry>) -> StateHash {
    let dir = tempfile::tempdir().unwrap();
    let mut stores = Stores::open(Arc::new(MemEngine::default()), dir.path()).unwrap();
    block_on(stores.apply(entries)).unwrap();
    position(stores.engine.as_ref()).hash
}

/// Checks vote and log. Returns the last index.
fn check_entries(stores: &mut Stores, history: &History) -> Result<u64, String> {
    let vote = block_on(stores.log.read_vote()).unwrap().map_or(0, |vote| vote.leader_id.term);
    ensure(vote >= history.vote, || format!("the acknowledged vote of term {} is lost: {vote}", history.vote))?;
    let found = block_on(stores.log.get_log_state()).unwrap();
    let last = found.last_log_id.map_or(0, |id| id.index);
    let purged = found.last_purged_log_id.map_or(0, |id| id.index);
    ensure(purged <= history.purged, || format!("purged to {purged}, asked for {}", history.purged))?;
    let entries = block_on(stores.log.try_get_log_entries(purged + 1..last + 1)).map_err(|e| e.to_string())?;
    ensure(entries.len() as u64 == last - purged, || format!("{} entries in {purged}..{last}", entries.len()))?;
    for (entry, index) in entries.iter().zip(purged + 1..) {
        let term = *entry.log_id.leader_id;
        ensure(history.attempted.get(&index).is_some_and(|terms| terms.contains(&term)), || {
            format!("{} was never appended", entry.log_id)
        })?;
        ensure(*entry == test_entry(term, index), || format!("entry {} is not what was appended", entry.log_id))?;
    }
    for (index, term) in history.acked.range(purged + 1..) {
        let entry = entries.get((index - purged - 1) as usize);
        let found = entry.map(|entry| *entry.log_id.leader_id);
        ensure(found == Some(*term), || format!("acknowledged entry {index} of term {term} is now {found:?}"))?;
    }
    Ok(last)
}

/// The log scenario: the state must be a prefix of the applied entries, and the log must contain the rest.
pub fn check_log(crashed: &CrashedRun) -> Result<(), String> {
    let history = History::parse(&crashed.output);
    let mut stores = Stores::rocks(&crashed.data())?;
    let last = check_entries(&mut stores, &history)?;
    let found = block_on(stores.log.get_log_state()).unwrap();
    let applied = position(stores.engine.as_ref()).applied.map_or(0, |id| id.index);
    let purged = found.last_purged_log_id.map_or(0, |id| id.index);
    ensure(applied >= purged, || format!("the log is purged to {purged}, the state only at {applied}"))?;
    ensure(applied <= last, || format!("the state at {applied} is ahead of the log at {last}"))?;
    check_state(&stores, &history, applied)?;
    // Committed entries that are not applied yet come from the log.
    let committed = history.applied.keys().next_back().copied().unwrap_or(0).max(applied);
    let replayed = stores.log.committed().map_err(|e| e.to_string())?.map_or(0, |id| id.index).max(applied);
    ensure((history.stored_commit..=committed).contains(&replayed), || format!("a start would replay to {replayed}"))?;
    let rest = block_on(stores.log.try_get_log_entries(applied + 1..committed + 1)).map_err(|e| e.to_string())?;
    block_on(apply(&mut stores.state, rest)).map_err(|e| e.to_string())?;
    check_state(&stores, &history, committed)?;
    check_appendable(stores, crashed, last)
}

/// Nothing that the crash left behind may be in the way of later entries.
fn check_appendable(mut stores: Stores, crashed: &CrashedRun, last: u64) -> Result<(), String> {
    let next = test_entry(1000, last + 1);
    block_on(stores.log.blocking_append([next.clone()])).map_err(|e| e.to_string())?;
    drop(stores);
    let found = Stores::rocks(&crashed.data())?.log.entries(last + 1, u64::MAX).map_err(|e| e.to_string())?;
    ensure(found == [next], || format!("after {last} the log has {found:?}"))
}

fn check_state(stores: &Stores, history: &History, upto: u64) -> Result<(), String> {
    let hash = full_hash(stores.engine.as_ref());
    let position = position(stores.engine.as_ref());
    ensure(position.hash == hash, || format!("the hash kept at {upto} is not the rows' hash"))?;
    let script: Vec<LogEntry> = history.applied.range(..=upto).map(|(index, term)| test_entry(*term, *index)).collect();
    ensure(script.len() as u64 == upto, || format!("the state claims {upto}, which was never applied"))?;
    ensure(expected_hash(script) == hash, || format!("the state at {upto} differs from a replay of the log"))
}

/// The install scenario: the state must be the old one, the snapshot, or the snapshot with later entries.
pub fn check_install(crashed: &CrashedRun) -> Result<(), String> {
    let history = History::parse(&crashed.output);
    let mut stores = Stores::rocks(&crashed.data())?;
    check_entries(&mut stores, &history)?;
    let position = position(stores.engine.as_ref());
    ensure(full_hash(stores.engine.as_ref()) == position.hash, || "the kept hash is not the rows' hash".into())?;
    let applied = position.applied.map_or(0, |id| id.index);
    let (term, index) = SNAPSHOT;
    if applied <= INDEX_BEFORE_INSTALL {
        ensure(!history.installed, || format!("the installed snapshot is lost; the state is at {applied}"))?;
        let script: Vec<LogEntry> = (1..=applied).map(|index| test_entry(1, index)).collect();
        return ensure(expected_hash(script) == position.hash, || "the old state is damaged".into());
    }
    ensure(history.installing && applied >= index, || format!("no state at {applied} can exist"))?;
    let after = (index + 1..=applied).map(|index| test_entry(term, index));
    ensure(position.applied == Some(log_id(term, applied)), || format!("the position is {:?}", position.applied))?;
    ensure(expected_hash(snapshot_entries().into_iter().chain(after).collect()) == position.hash, || {
        "a mixed state".into()
    })
}
