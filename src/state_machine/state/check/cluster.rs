//! Consistency checks for request deduplication, events, the etcd key space, workers, backups, settings and operators.
//! A *wording* is a rejection's message, which is stored apart from its row to keep it out of the state hash.

use prost::Message;
use roost_machine::kv::Space;

use super::checker::{Checker, enum_key};
use crate::pb::store::{self, WorkerName};
use crate::state::access::operator;
use crate::state::cluster::backup::{BACKUP_REGISTRY, BACKUPS, cuts, removals};
use crate::state::engine::tables::*;
use crate::state::engine::wording;
use crate::state::keyspace;
use crate::state::keyspace::rows::{Revision, key_space};
use crate::state::keyspace::versions::{self, Previous};

const REVISION_KEY_BYTES: usize = 16;

pub(super) fn check(checker: &mut Checker<'_>) {
    checker.count(&ID_COUNTER);
    checker.count(&TSO_BOUND);
    checker.count(&BROKEN_INVARIANTS);
    checker.for_each(&REPLACED_ROWS, |row, _, _| {
        let is_migrating = MIGRATION.get_or_default(row.read, &())?.blocks_serving();
        row.require(is_migrating, "no import from Milvus is open");
        Ok(())
    });
    check_replies(checker);
    check_events(checker);
    check_keys(checker);
    check_history(checker);
    check_workers(checker);
    check_backups(checker);
    check_settings(checker);
    check_operators(checker);
}

fn check_replies(checker: &mut Checker<'_>) {
    checker.count(&SESSIONS);
    checker.for_each(&REPLIES, |row, key, reply| {
        let has_text = wording::get(row.read, &REPLIES.key(key))?.is_some();
        row.require(has_text == (reply.code != 0), "it has a code without a wording, or a wording without a code");
        row.require_key(&SESSIONS, &key.0)
    });
    checker.for_each(&REPLY_PAGES, |row, (node, _, _), _| row.require_key(&SESSIONS, node));
    let retired = checker.for_each(&RETIRED_REPLIES, |row, (node, _), _| row.require_key(&SESSIONS, node));
    checker.singleton(&CLOCK, |row, clock| {
        row.require_count("ended sessions", clock.retired, retired);
        let is_migrating = MIGRATION.get_or_default(row.read, &())?.blocks_serving();
        row.require(clock.migrating == is_migrating, "it disagrees with the phase of the import from Milvus");
        Ok(())
    });
}

fn check_events(checker: &mut Checker<'_>) {
    let mut first = None;
    let mut last = None;
    let events = checker.for_each(&JOURNAL, |row, id, event| {
        row.require(event.id == *id, "its id differs from its key");
        (first, last) = (first.or(Some(*id)), Some(*id));
        Ok(())
    });
    checker.singleton(&JOURNAL_HEAD, |row, head| {
        row.require_count("events", head.last.saturating_sub(head.deleted), events);
        row.require(
            first.is_none_or(|id| id > head.deleted) && last <= Some(head.last),
            "events are outside its range",
        );
        Ok(())
    });
}

fn check_keys(checker: &mut Checker<'_>) {
    let mut newest = 0;
    checker.for_each_raw(Space::KEYS, |row, key, value| {
        let value = store::KeyRow::decode(value)?;
        newest = newest.max(value.mod_revision);
        if let Some(rev) = versions::chain_end(&value) {
            row.require(row.read.get(Space::REVISIONS, &rev.key())?.is_some(), "its change is missing in the history");
        }
        if value.lease != 0 {
            row.require_key(&LEASES, &value.lease)?;
            row.require_key(&LEASE_KEYS, &(value.lease, key.to_vec()))?;
        }
        Ok(())
    });
    checker.singleton(&KEY_SPACE, |row, space| {
        row.require(newest <= space.revision, "a key is newer than the revision");
        Ok(())
    });
    checker.count(&LEASES);
    checker.count(&LIVE_MOVE);
    checker.count(&MOVED_KEYS);
    checker.for_each(&LEASE_KEYS, |row, (lease, key), _| {
        let has_lease = keyspace::current_row(row.read, key)?.is_some_and(|value| value.lease == *lease);
        row.require(has_lease, "the key is missing or has another lease");
        Ok(())
    });
}

fn check_history(checker: &mut Checker<'_>) {
    checker.for_each_raw(Space::REVISIONS, |row, key, value| {
        if let Previous::Linked { rev, .. } = versions::previous(&store::ChangeHead::decode(value)?)
            && Revision::parse(key)?.main > key_space(row.read)?.compacted
        {
            row.require(row.read.get(Space::REVISIONS, &rev.key())?.is_some(), "the change before it is missing");
        }
        Ok(())
    });
    checker.for_each_raw(Space::VERSIONS, |row, key, _| {
        if let Some(owner_key) = wording::to_row_key(Space::VERSIONS, key) {
            row.require(row.read.get(Space::STATE, owner_key)?.is_some(), "it is the wording of a missing row");
            return Ok(());
        }
        let revision = key.last_chunk::<REVISION_KEY_BYTES>().map_or(&[][..], |revision| revision);
        // Earlier releases delete a superseded version's revision before the version itself.
        let is_valid = row.read.get(Space::REVISIONS, revision)?.is_some() || versions::is_superseded(row.read, key)?;
        row.require(is_valid, "its revision is missing in the history");
        Ok(())
    });
}

fn check_workers(checker: &mut Checker<'_>) {
    let workers = checker.for_each(&WORKERS, |row, key, worker| {
        row.require(*key == (worker.id, enum_key(worker.role)), "its id or role differs from its key");
        let has_session = keyspace::current_row(row.read, &worker.key)?.is_some_and(|key| key.lease == worker.lease);
        row.require(has_session, "its session key is missing or has another lease");
        Ok(())
    });
    let request = |_: &_, store::Worker { id, role, request, .. }| {
        (!request.is_empty()).then_some((request, WorkerName { id, role }))
    };
    checker.check_index((&WORKERS, &WORKER_REQUESTS), request, |_, name| (name.id, enum_key(name.role)));
    checker.count(&FIRST_USES);
    let mut newest = 0;
    checker.for_each(&WORKER_CHANGES, |_, revision, _| {
        newest = *revision;
        Ok(())
    });
    checker.singleton(&WORKER_META, |row, registry| {
        row.require_count("workers", registry.workers, workers);
        row.require(newest <= registry.revision, "a change is newer than the revision");
        Ok(())
    });
}

fn check_backups(checker: &mut Checker<'_>) {
    let backups = checker.count(&BACKUPS);
    checker.for_each(&cuts::CUTS, |row, vchannel, _| row.require_key(&CHECKPOINTS, vchannel));
    checker.count(&removals::REMOVALS);
    checker.singleton(&BACKUP_REGISTRY, |row, registry| {
        row.require_count("backups", registry.count, backups);
        if registry.writing.is_empty() { Ok(()) } else { row.require_key(&BACKUPS, &registry.writing) }
    });
}

fn check_settings(checker: &mut Checker<'_>) {
    let mut newest = 0;
    let settings = checker.for_each(&SETTINGS, |_, _, setting| {
        newest = newest.max(setting.revision);
        Ok(())
    });
    checker.singleton(&SETTINGS_META, |row, registry| {
        row.require_count("settings", registry.count, settings);
        row.require(newest <= registry.revision, "a setting is newer than the revision");
        Ok(())
    });
}

fn check_operators(checker: &mut Checker<'_>) {
    checker.for_each(&OPERATORS, |row, _, account| {
        row.require(operator::validate(&account).is_ok(), "it has no role or no password");
        Ok(())
    });
}
