//! Checks the stored replies, the events, the etcd key space, the workers, the backups, settings and operators.

use prost::Message;
use roost_raft::kv::Space;

use super::checker::{Checker, in_key};
use crate::pb::store::{self, WorkerName};
use crate::state::backup::{BACKUP_BOOK, BACKUPS};
use crate::state::keyspace;
use crate::state::operator;
use crate::state::tables::*;
use crate::state::wording;

pub(super) fn check(checker: &mut Checker<'_>) {
    checker.count(&ID_COUNTER);
    checker.count(&TSO_BOUND);
    checker.count(&BROKEN_INVARIANTS);
    checker.each(&FORMER_ROWS, |row, _, _| {
        let is_open = MIGRATION.get_or_default(row.read, &())?.is_closed();
        row.require(is_open, "no import from Milvus is open");
        Ok(())
    });
    replies(checker);
    events(checker);
    keys(checker);
    workers(checker);
    backups(checker);
    settings(checker);
    operators(checker);
}

fn replies(checker: &mut Checker<'_>) {
    checker.count(&SESSIONS);
    checker.each(&REPLIES, |row, key, reply| {
        let is_worded = wording::get(row.read, &REPLIES.key(key))?.is_some();
        row.require(is_worded == (reply.code != 0), "it has a code without a wording, or a wording without a code");
        row.needs(&SESSIONS, &key.0)
    });
    checker.each(&REPLY_PAGES, |row, (node, _, _), _| row.needs(&SESSIONS, node));
    let retired = checker.each(&RETIRED, |row, (node, _), _| row.needs(&SESSIONS, node));
    checker.only(&CLOCK, |row, clock| {
        row.counts("ended sessions", clock.retired, retired);
        let is_open = MIGRATION.get_or_default(row.read, &())?.is_open();
        row.require(clock.migrating == is_open, "it disagrees with the phase of the import from Milvus");
        Ok(())
    });
}

fn events(checker: &mut Checker<'_>) {
    let (mut first, mut last) = (None, None);
    let events = checker.each(&JOURNAL, |row, id, event| {
        row.require(event.id == *id, "its id differs from its key");
        (first, last) = (first.or(Some(*id)), Some(*id));
        Ok(())
    });
    checker.only(&JOURNAL_HEAD, |row, head| {
        row.counts("events", head.last.saturating_sub(head.deleted), events);
        row.require(
            first.is_none_or(|id| id > head.deleted) && last <= Some(head.last),
            "events are outside its range",
        );
        Ok(())
    });
}

fn keys(checker: &mut Checker<'_>) {
    let mut newest = 0;
    checker.each_of(Space::KEYS, |row, key, value| {
        let value = store::KeyRow::decode(value)?;
        newest = newest.max(value.mod_revision);
        if value.lease != 0 {
            row.needs(&LEASES, &value.lease)?;
            row.needs(&LEASE_KEYS, &(value.lease, key.to_vec()))?;
        }
        Ok(())
    });
    checker.only(&KEY_SPACE, |row, space| {
        row.require(newest <= space.revision, "a key is newer than the revision");
        Ok(())
    });
    checker.count(&LEASES);
    checker.each(&LEASE_KEYS, |row, (lease, key), _| {
        let has_lease = keyspace::current(row.read, key)?.is_some_and(|value| value.lease == *lease);
        row.require(has_lease, "the key is missing or has another lease");
        Ok(())
    });
    checker.each_of(Space::VERSIONS, |row, key, _| {
        if let Some(worded) = wording::row_of(Space::VERSIONS, key) {
            row.require(row.read.get(Space::STATE, worded)?.is_some(), "it is the wording of a missing row");
            return Ok(());
        }
        let revision = key.last_chunk::<16>().map_or(&[][..], |revision| revision);
        // The sweeper deletes the revision of a dead version first.
        let is_sound = row.read.get(Space::REVISIONS, revision)?.is_some() || keyspace::is_superseded(row.read, key)?;
        row.require(is_sound, "its revision is missing in the history");
        Ok(())
    });
}

fn workers(checker: &mut Checker<'_>) {
    let workers = checker.each(&WORKERS, |row, key, worker| {
        row.require(*key == (worker.id, in_key(worker.role)), "its id or role differs from its key");
        let has_session = keyspace::current(row.read, &worker.key)?.is_some_and(|key| key.lease == worker.lease);
        row.require(has_session, "its session key is missing or has another lease");
        Ok(())
    });
    let request = |_: &_, store::Worker { id, role, request, .. }| {
        (!request.is_empty()).then_some((request, WorkerName { id, role }))
    };
    checker.index((&WORKERS, &WORKER_REQUESTS), request, |_, name| (name.id, in_key(name.role)));
    checker.count(&FIRST_USES);
    let mut newest = 0;
    checker.each(&WORKER_CHANGES, |_, revision, _| {
        newest = *revision;
        Ok(())
    });
    checker.only(&WORKER_BOOK, |row, book| {
        row.counts("workers", book.workers, workers);
        row.require(newest <= book.revision, "a change is newer than the revision");
        Ok(())
    });
}

fn backups(checker: &mut Checker<'_>) {
    let backups = checker.count(&BACKUPS);
    checker.only(&BACKUP_BOOK, |row, book| {
        row.counts("backups", book.count, backups);
        if book.writing.is_empty() { Ok(()) } else { row.needs(&BACKUPS, &book.writing) }
    });
}

fn settings(checker: &mut Checker<'_>) {
    let mut newest = 0;
    let settings = checker.each(&SETTINGS, |_, _, setting| {
        newest = newest.max(setting.revision);
        Ok(())
    });
    checker.only(&SETTING_BOOK, |row, book| {
        row.counts("settings", book.count, settings);
        row.require(newest <= book.revision, "a setting is newer than the revision");
        Ok(())
    });
}

fn operators(checker: &mut Checker<'_>) {
    checker.each(&OPERATORS, |row, _, found| {
        row.require(operator::checked(&found).is_ok(), "it has no role or no password");
        Ok(())
    });
}
