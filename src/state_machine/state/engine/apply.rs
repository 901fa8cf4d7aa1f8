//! Applies one Raft log entry. Each step runs under an [`ApplyGuard`], so a broken invariant rolls back only that step.

use std::io;

use roost_machine::kv::Txn;
use roost_machine::machine::ApplyContext;

use super::command::Command;
use super::context::CommandContext;
use super::dedup::{self, Admission, EncodedReply, InFlightRequest};
use super::definition::{Apply, Flags};
use super::entry::Entry;
use super::event::Event;
use super::invariant::ApplyGuard;
use super::reply::Reply;
use super::violation::violation;
use super::{clock, reply_gc, tables};
use crate::pb::store;
use crate::state::cluster::{backup, journal, migration, restored};
use crate::state::streaming::broadcast;
use crate::state::upgrade::Rules;

/// Step names, used in the alarm that a failed step raises.
const DEDUPLICATION: &str = "deduplication";
const RESTORE: &str = "restore";
const CLOCK: &str = "clock";
const ELECTION_EVENT: &str = "election_event";
const REPLY_CLEANUP: &str = "reply_cleanup";

/// Applies an entry and returns its encoded reply. Fails only if the storage has failed.
pub(crate) fn apply_entry(
    context: &ApplyContext,
    entry: &Entry,
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
) -> io::Result<Vec<u8>> {
    let guard = &mut ApplyGuard { txn, events, index: context.index, rules: Rules::at(context.apply_version) };
    let admit =
        |guard: &mut ApplyGuard<'_, '_>| entry.request.map(|request| dedup::admit(guard.txn, request)).transpose();
    let pending = match guard.run(DEDUPLICATION, admit)? {
        Ok(None) => None,
        Ok(Some(Admission::Execute(pending))) => Some(pending),
        Ok(Some(Admission::Duplicate(reply))) => return Ok(reply),
        Ok(Some(Admission::Rejected(reply))) => return encode_reply(&reply),
        Err(rejection) => return encode_reply(&Reply::Rejected(rejection)),
    };
    if guard.rules.revisions_skip_time_since_backup() {
        let _ = guard.run(RESTORE, |guard| restored::skip_time_since_backup(guard.txn, guard.events, entry.at_ms))?;
    }
    let clock_result = guard.run(CLOCK, |guard| clock::advance(guard.txn, entry.at_ms, guard.rules))?;
    let mut clock = clock_result.unwrap_or(store::Clock { now_ms: entry.at_ms, ..Default::default() });
    let result = guard.run(DEDUPLICATION, |guard| execute_and_record(guard, context, entry, pending, clock))?;
    let reply = match result {
        Ok((reply, new_clock)) => {
            clock = new_clock;
            reply
        }
        Err(rejection) => encode_reply(&Reply::Rejected(rejection))?,
    };
    let gc_result = guard.run(REPLY_CLEANUP, |guard| {
        let mut clock = clock;
        reply_gc::step(guard.txn, &mut clock).map(|()| clock)
    })?;
    tables::CLOCK.put(guard.txn, &(), &gc_result.unwrap_or_else(|_| reply_gc::postpone(clock)));
    Ok(reply)
}

/// Executes the command and stores its reply for duplicate requests. Returns the reply and the updated clock row.
fn execute_and_record(
    guard: &mut ApplyGuard<'_, '_>,
    context: &ApplyContext,
    entry: &Entry,
    pending: Option<InFlightRequest>,
    mut clock: store::Clock,
) -> io::Result<(Vec<u8>, store::Clock)> {
    let result = guard.run(entry.command.name(), |guard| {
        let reply = if clock.migrating && !migration::allows(&entry.command) {
            Reply::Rejected(migration::current(guard.txn)?.not_ready())
        } else {
            execute(entry, &mut command_context(guard, entry, clock.now_ms))?
        };
        Ok((encode_reply(&reply)?, reply))
    })?;
    let (bytes, reply) = match result {
        Ok(output) => output,
        Err(rejection) => {
            let reply = Reply::Rejected(rejection);
            (encode_reply(&reply)?, reply)
        }
    };
    if matches!(reply, Reply::MigrationAck) {
        clock.migrating = migration::current(guard.txn)?.blocks_serving();
    }
    if let Reply::ClockRewound { now_ms } = reply {
        clock = store::Clock {
            now_ms,
            next_sweep_ms: clock.next_sweep_ms.min(now_ms),
            leap_from_ms: 0,
            leap_to_ms: 0,
            ..clock
        };
    }
    // ExtendTso is every leader's first command, so record the election in the event journal. The TSO relies on the new
    // bound even without a reply, so a journal failure must not roll the command back.
    if matches!(entry.command, Command::ExtendTso(_)) && !matches!(reply, Reply::Rejected(_)) {
        let _ = guard.run(ELECTION_EVENT, |guard| {
            journal::record_leader(&mut command_context(guard, entry, clock.now_ms), context.leader, context.term)
        })?;
    }
    if let Some(pending) = pending {
        let compact = reply.for_duplicates(&bytes).as_ref().map(encode_reply).transpose()?;
        let code = if let Reply::Rejected(rejection) = &reply { Some(rejection.code()) } else { None };
        let stored = EncodedReply { encoded: compact.as_ref().unwrap_or(&bytes), code };
        pending.finish(guard.txn, &mut clock, guard.rules, &stored)?;
    }
    Ok((bytes, clock))
}

fn command_context<'s, 't>(
    guard: &'s mut ApplyGuard<'_, 't>,
    Entry { principal, source, .. }: &'s Entry,
    now_ms: u64,
) -> CommandContext<'s, 't> {
    CommandContext {
        txn: guard.txn,
        now_ms,
        index: guard.index,
        rules: guard.rules,
        principal,
        source,
        events: guard.events,
    }
}

/// Executes one command. A rejected command leaves neither rows nor events.
fn execute(Entry { command, .. }: &Entry, ctx: &mut CommandContext<'_, '_>) -> io::Result<Reply> {
    let savepoint = ctx.txn.savepoint();
    let first_event = ctx.events.len();
    let allowed = if command.flags().contains(Flags::CATALOG) { broadcast::check_primary(ctx) } else { Ok(()) };
    let outcome = allowed
        .and_then(|()| command.apply(ctx))
        .and_then(|reply| broadcast::outbox::enqueue_events(ctx, first_event).map(|()| reply));
    let reply = ctx.finish(savepoint, outcome)?.unwrap_or_else(Reply::Rejected);
    match reply {
        Reply::Rejected(_) => ctx.events.truncate(first_event),
        _ => {
            journal::record_changes(ctx, command, first_event)?;
            backup::removals::record(ctx, command)?;
        }
    }
    Ok(reply)
}

fn encode_reply(reply: &Reply) -> io::Result<Vec<u8>> {
    reply.encode().map_err(|error| violation("the reply cannot be encoded".to_owned(), Some(&error)))
}
