//! Handles commands that hit inconsistent rows or a bug. Every node hits the same failure, so stopping would take the
//! cluster down permanently. Instead, the command is rolled back and rejected, and an alarm is raised.
//!
//! Only a storage failure stops a node. The transaction tracks that itself, whatever error the command returns.
//!
//! Before apply version 11 (see `wording`), alarm and rejection messages are part of the state hash that nodes compare.
//! They therefore never include library errors or panic messages, which may differ between binaries and are only
//! logged.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use roost_machine::kv::{Read, Txn};

use super::event::Event;
use super::reply::Reply;
use super::tables::BROKEN_INVARIANTS;
use super::violation::Violation;
use super::wording;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::upgrade::Rules;

/// The alarm type, like etcd's NOSPACE and CORRUPT.
pub const ALARM: &str = "INVARIANT";
/// The prefix of the rejection's detail. There is no dedicated variant, because older members could not decode it.
const REJECTION_PREFIX: &str = "nothing was changed, because an invariant is broken";
/// The alarm messages for a panic, and for an error that does not identify an invariant.
pub(crate) const PANICKED: &str = "the command panicked; the nodes' logs say where";
const FAILED: &str = "the command failed unexpectedly; the nodes' logs say why";

thread_local! {
    static CATCHES_PANICS: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread would only reject a command.
pub fn catches_panics() -> bool {
    CATCHES_PANICS.get()
}

/// Runs each step of a Raft log entry atomically.
pub(crate) struct ApplyGuard<'s, 't> {
    pub txn: &'s mut Txn<'t>,
    pub events: &'s mut Vec<Event>,
    pub index: u64,
    pub rules: Rules,
}

impl<'t> ApplyGuard<'_, 't> {
    /// Runs a step. If it fails or panics, rolls back its writes and events, raises the alarm for `name`, and returns a
    /// rejection. The outer error is a storage failure.
    pub fn run<T>(
        &mut self,
        name: &'static str,
        step: impl FnOnce(&mut ApplyGuard<'_, 't>) -> io::Result<T>,
    ) -> io::Result<Result<T, Rejection>> {
        let savepoint = self.txn.savepoint();
        let event_count = self.events.len();
        let was_catching = CATCHES_PANICS.replace(true);
        let result = catch_unwind(AssertUnwindSafe(|| step(self)));
        CATCHES_PANICS.set(was_catching);
        self.txn.check_storage()?;
        let Violation { invariant, cause } = match result {
            Ok(Ok(value)) => return Ok(Ok(value)),
            Ok(Err(error)) => error.downcast().unwrap_or_else(|other| unexpected(&other)),
            Err(_) => Violation { invariant: PANICKED.to_owned(), cause: None },
        };
        self.txn.rollback(savepoint);
        self.events.truncate(event_count);
        let count = self.raise_alarm(name, &invariant)?;
        // Log with exponential backoff, so that an endlessly retried command cannot flood the log output.
        if count.is_power_of_two() {
            tracing::error!(entry = self.index, command = name, invariant, cause, count, "an invariant is broken");
        }
        let detail = format!("{REJECTION_PREFIX}: {name} in log entry {}: {invariant}", self.index);
        Ok(Err(Rejection::Internal { detail }))
    }

    /// Raises the alarm and returns how often it was raised. There is one row per command name, which bounds the table.
    fn raise_alarm(&mut self, name: &str, invariant: &str) -> io::Result<u64> {
        let name = name.to_owned();
        // A row that does not decode is replaced.
        let existing = BROKEN_INVARIANTS.get(self.txn, &name).ok().flatten();
        self.txn.check_storage()?;
        let mut row = existing.unwrap_or_else(|| self.first_alarm(&name, invariant));
        row.last_index = self.index;
        row.count = row.count.saturating_add(1);
        BROKEN_INVARIANTS.put(self.txn, &name, &row);
        self.txn.mark_suspect();
        Ok(row.count)
    }

    fn first_alarm(&mut self, name: &String, invariant: &str) -> store::BrokenInvariant {
        let row = store::BrokenInvariant { first_index: self.index, ..Default::default() };
        if !self.rules.stores_wording_apart() {
            return store::BrokenInvariant { invariant: invariant.to_owned(), ..row };
        }
        wording::put(self.txn, &BROKEN_INVARIANTS.key(name), invariant);
        row
    }
}

fn unexpected(error: &io::Error) -> Violation {
    Violation { invariant: FAILED.to_owned(), cause: Some(error.to_string()) }
}

/// Whether a command was rejected because of a broken invariant.
pub fn is_violation(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(Rejection::Internal { detail }) if detail.starts_with(REJECTION_PREFIX))
}

/// Returns the raised alarms with the names of their commands.
pub fn alarms(read: &dyn Read) -> io::Result<Vec<(String, store::BrokenInvariant)>> {
    let mut alarms = BROKEN_INVARIANTS.page(read, &(), None, usize::MAX)?;
    for (name, alarm) in &mut alarms {
        wording::fill_in(read, &BROKEN_INVARIANTS.key(name), &mut alarm.invariant)?;
    }
    Ok(alarms)
}
