//! The steps of one log entry. Each runs under a [`Guard`], so that a broken invariant undoes no more than it must.

use std::io;

use roost_raft::kv::Txn;
use roost_raft::machine::ApplyContext;

use super::command::Command;
use super::context::CommandContext;
use super::dedup::{self, Admission, KeptReply, Open};
use super::entry::Entry;
use super::event::Event;
use super::invariant::{self, Guard};
use super::reply::Reply;
use super::{broadcast, clock, journal, migration, reply_gc, tables};
use crate::pb::store;

/// The names under which the steps around a command raise their alarms.
const DEDUPLICATION: &str = "deduplication";
const CLOCK: &str = "clock";
const ELECTION_EVENT: &str = "election_event";
const REPLY_CLEANUP: &str = "reply_cleanup";

/// Applies an entry and returns its encoded reply. Fails only if the storage has failed.
pub(super) fn entry(
    context: &ApplyContext,
    entry: &Entry,
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
) -> io::Result<Vec<u8>> {
    let guard = &mut Guard { txn, events, index: context.index, apply_version: context.apply_version };
    let admit = |guard: &mut Guard<'_, '_>| entry.request.map(|request| dedup::admit(guard.txn, request)).transpose();
    let open = match guard.run(DEDUPLICATION, admit)? {
        Ok(None) => None,
        Ok(Some(Admission::Execute(open))) => Some(open),
        Ok(Some(Admission::Repeated(reply))) => return Ok(reply),
        Ok(Some(Admission::Refused(reply))) => return encoded(&reply),
        Err(rejection) => return encoded(&Reply::Rejected(rejection)),
    };
    let advanced = guard.run(CLOCK, |guard| clock::advance(guard.txn, entry.at_ms, context.apply_version))?;
    let mut clock = advanced.unwrap_or(store::Clock { now_ms: entry.at_ms, ..Default::default() });
    let answer = guard.run(DEDUPLICATION, |guard| answer(guard, context, entry, open, clock))?;
    let reply = match answer {
        Ok((reply, changed)) => {
            clock = changed;
            reply
        }
        Err(rejection) => encoded(&Reply::Rejected(rejection))?,
    };
    let cleaned = guard.run(REPLY_CLEANUP, |guard| {
        let mut clock = clock;
        reply_gc::proceed(guard.txn, &mut clock).map(|()| clock)
    })?;
    tables::CLOCK.put(guard.txn, &(), &cleaned.unwrap_or_else(|_| reply_gc::postponed(clock)));
    Ok(reply)
}

/// Executes the command and stores its reply for copies of the request. Returns the reply and the clock's new row.
fn answer(
    guard: &mut Guard<'_, '_>,
    context: &ApplyContext,
    entry: &Entry,
    open: Option<Open>,
    mut clock: store::Clock,
) -> io::Result<(Vec<u8>, store::Clock)> {
    let executed = guard.run(entry.command.name(), |guard| {
        let reply = match clock.migrating && !migration::admits(&entry.command) {
            true => Reply::Rejected(migration::import(guard.txn)?.not_ready()),
            false => execute(entry, &mut context_of(guard, context, entry, clock.now_ms))?,
        };
        Ok((encoded(&reply)?, reply))
    })?;
    let (bytes, reply) = match executed {
        Ok(done) => done,
        Err(rejection) => {
            let reply = Reply::Rejected(rejection);
            (encoded(&reply)?, reply)
        }
    };
    if matches!(reply, Reply::Migrated) {
        clock.migrating = migration::import(guard.txn)?.is_closed();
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
    // Every leader begins with this command. The oracle relies on it without a reply, so no event may undo it.
    if matches!(entry.command, Command::ExtendTso(_)) && !matches!(reply, Reply::Rejected(_)) {
        let _ = guard.run(ELECTION_EVENT, |guard| {
            journal::led(&mut context_of(guard, context, entry, clock.now_ms), context.leader, context.term)
        })?;
    }
    if let Some(open) = open {
        let shorter = reply.for_copies(&bytes).as_ref().map(encoded).transpose()?;
        let code = if let Reply::Rejected(rejection) = &reply { Some(rejection.code()) } else { None };
        let kept = KeptReply { encoded: shorter.as_ref().unwrap_or(&bytes), code };
        open.close(guard.txn, &mut clock, context.apply_version, &kept)?;
    }
    Ok((bytes, clock))
}

fn context_of<'s, 't>(
    guard: &'s mut Guard<'_, 't>,
    &ApplyContext { index, apply_version, .. }: &ApplyContext,
    Entry { principal, source, .. }: &'s Entry,
    now_ms: u64,
) -> CommandContext<'s, 't> {
    CommandContext { txn: guard.txn, now_ms, index, apply_version, principal, source, events: guard.events }
}

/// Executes one command. A rejected command leaves neither rows nor events.
fn execute(Entry { command, .. }: &Entry, ctx: &mut CommandContext<'_, '_>) -> io::Result<Reply> {
    let (mark, before) = (ctx.txn.mark(), ctx.events.len());
    let may = match command.is_sent_to_secondaries() {
        true => broadcast::check_may_change(ctx),
        false => Ok(()),
    };
    let outcome =
        may.and_then(|()| command.apply(ctx)).and_then(|reply| broadcast::outbox::follow(ctx, before).map(|()| reply));
    let reply = ctx.resolve(mark, outcome)?;
    match reply {
        Reply::Rejected(_) => ctx.events.truncate(before),
        _ => journal::follow(ctx, command, before)?,
    }
    Ok(reply)
}

fn encoded(reply: &Reply) -> io::Result<Vec<u8>> {
    reply.encode().map_err(|error| invariant::broken("the reply cannot be encoded".to_owned(), Some(&error)))
}
