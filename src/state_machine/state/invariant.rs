//! What happens when a command meets rows that contradict each other, or a bug. All nodes meet the same, so stopping
//! would end the cluster for good. The command is rolled back and rejected, and an alarm is raised.
//!
//! The transaction knows whether the storage has failed. Only that stops a node, whatever error a command returns.
//!
//! Before apply version 11 the texts of alarms and rejections are part of the state hash. So they contain no text of a
//! library or of a panic, which may differ between binaries. Such texts are only logged.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{fmt, io};

use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome};
use super::event::Event;
use super::reply::Reply;
use super::tables::BROKEN_INVARIANTS;
use super::wording;
use crate::error::Rejection;
use crate::pb::store;

/// The kind of the alarm.
pub const ALARM: &str = "INVARIANT";
/// The beginning of the rejection's detail. It has no variant of its own, because older members could not decode it.
const REJECTED: &str = "nothing was changed, because an invariant is broken";
/// What an alarm says about a panic, and about an error that names no invariant.
pub(super) const PANICKED: &str = "the command panicked; the nodes' logs say where";
const FAILED: &str = "the command failed unexpectedly; the nodes' logs say why";

thread_local! {
    static CATCHES_PANICS: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread would only reject a command.
pub fn catches_panics() -> bool {
    CATCHES_PANICS.get()
}

/// Rows that contradict each other or do not decode.
#[derive(Debug, thiserror::Error)]
#[error("{invariant}{}", cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default())]
struct Broken {
    invariant: String,
    cause: Option<String>,
}

/// Returns the error for a broken invariant. Its text must depend on the rows alone.
pub(super) fn broken(invariant: String, cause: Option<&dyn fmt::Display>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Broken { invariant, cause: cause.map(ToString::to_string) })
}

/// Runs the steps of one log entry, each as a whole or not at all.
pub(super) struct Guard<'s, 't> {
    pub txn: &'s mut Txn<'t>,
    pub events: &'s mut Vec<Event>,
    pub index: u64,
    pub apply_version: u32,
}

impl<'t> Guard<'_, 't> {
    /// Runs a step. If it fails or panics, undoes its rows and events, raises the alarm of `name`, and returns the
    /// rejection. The outer error is one of the storage.
    pub fn run<T>(
        &mut self,
        name: &'static str,
        step: impl FnOnce(&mut Guard<'_, 't>) -> io::Result<T>,
    ) -> io::Result<Result<T, Rejection>> {
        let (mark, before) = (self.txn.mark(), self.events.len());
        let outer = CATCHES_PANICS.replace(true);
        let ended = catch_unwind(AssertUnwindSafe(|| step(self)));
        CATCHES_PANICS.set(outer);
        self.txn.check_storage()?;
        let Broken { invariant, cause } = match ended {
            Ok(Ok(done)) => return Ok(Ok(done)),
            Ok(Err(error)) => error.downcast().unwrap_or_else(|other| unexpected(&other)),
            Err(_) => Broken { invariant: PANICKED.to_owned(), cause: None },
        };
        self.txn.rollback(mark);
        self.events.truncate(before);
        let count = self.raise(name, &invariant)?;
        // A command that is repeated for ever must not fill the log.
        if count.is_power_of_two() {
            tracing::error!(entry = self.index, command = name, invariant, cause, count, "an invariant is broken");
        }
        let detail = format!("{REJECTED}: {name} in log entry {}: {invariant}", self.index);
        Ok(Err(Rejection::Internal { detail }))
    }

    /// Raises the alarm and returns how often it was raised. Each name has one row, so their number is bounded.
    fn raise(&mut self, name: &str, invariant: &str) -> io::Result<u64> {
        let name = name.to_owned();
        // A row that does not decode is replaced.
        let known = BROKEN_INVARIANTS.get(self.txn, &name).ok().flatten();
        self.txn.check_storage()?;
        let mut row = known.unwrap_or_else(|| self.first_alarm(&name, invariant));
        row.last_index = self.index;
        row.count = row.count.saturating_add(1);
        BROKEN_INVARIANTS.put(self.txn, &name, &row);
        self.txn.doubt();
        Ok(row.count)
    }

    fn first_alarm(&mut self, name: &String, invariant: &str) -> store::BrokenInvariant {
        let row = store::BrokenInvariant { first_index: self.index, ..Default::default() };
        if self.apply_version < wording::SINCE {
            return store::BrokenInvariant { invariant: invariant.to_owned(), ..row };
        }
        wording::put(self.txn, &BROKEN_INVARIANTS.key(name), invariant);
        row
    }
}

fn unexpected(error: &io::Error) -> Broken {
    Broken { invariant: FAILED.to_owned(), cause: Some(error.to_string()) }
}

/// Whether a command was rejected because of a broken invariant.
pub fn has_rejected(reply: &Reply) -> bool {
    matches!(reply, Reply::Rejected(Rejection::Internal { detail }) if detail.starts_with(REJECTED))
}

/// Returns the raised alarms with the names of their commands.
pub fn alarms(read: &dyn Read) -> io::Result<Vec<(String, store::BrokenInvariant)>> {
    let mut alarms = BROKEN_INVARIANTS.page(read, &(), None, usize::MAX)?;
    for (name, alarm) in &mut alarms {
        wording::fill_in(read, &BROKEN_INVARIANTS.key(name), &mut alarm.invariant)?;
    }
    Ok(alarms)
}

/// Clears the alarm of a command. It is raised again when such a command next meets a broken invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disarm {
    pub command: String,
}

impl Disarm {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        BROKEN_INVARIANTS.delete(ctx.txn, &self.command);
        wording::delete(ctx.txn, &BROKEN_INVARIANTS.key(&self.command))?;
        Ok(Reply::Disarmed)
    }
}

impl fmt::Display for Disarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disarm {ALARM} of {}", self.command.escape_debug())
    }
}
