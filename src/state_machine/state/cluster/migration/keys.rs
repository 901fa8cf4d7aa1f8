//! The etcd keys of a migration from Milvus: which it writes, and which of the cluster's own it preserves.

use crate::error::Rejection;
use crate::pb::migration::{Import, Key, LiveMove};
use crate::pb::store::KeyRow;
use crate::state::cluster::{settings, worker};
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::tables::MOVED_KEYS;
use crate::state::keyspace::MvccError;
use crate::state::{ApplyError, CommandContext, Event, keyspace};

/// The prefix of the keys that Roost writes outside Milvus' root path.
pub(super) const ROOST_PREFIX: &str = "roost/";
/// Maximum number of preserved settings that the migration reports.
const MAX_REPORTED_SETTINGS: usize = 100;
/// The setting for Milvus' WAL type. It is not preserved: a leader writes it, and the old cluster's value must win.
const WAL_KIND: &str = "mqtype";

pub(super) fn put(
    ctx: &mut CommandContext<'_, '_>,
    import: &mut Import,
    preserved: &PreservedKeys,
    record: Key,
) -> Result<(), ApplyError> {
    let Key { key, value } = record;
    let existing = keyspace::current_row(ctx.txn, &key)?;
    let reject = |reason: &str| Err(Rejection::invalid(format!("the key {} {reason}", format_key(&key))).into());
    if key == preserved.counter {
        let Some(imported) = worker::parse_counter(&value) else { return reject("holds no number") };
        if existing.and_then(|row| worker::parse_counter(&row.value)).is_some_and(|current| current >= imported) {
            return Ok(());
        }
    } else if key.starts_with(preserved.sessions.as_bytes()) {
        return reject("is the session of a process");
    } else if key.starts_with(ROOST_PREFIX.as_bytes()) && !key.starts_with(preserved.root_prefix.as_bytes()) {
        return reject("is one of Roost's own");
    } else if let Some(row) = existing {
        if !preserved.is_setting(&key, &row) {
            return reject("exists already");
        }
        report_kept(import, &key, &row, &value);
        return Ok(());
    }
    write_keys(ctx, vec![(key, Some(value))])
}

fn report_kept(import: &mut Import, key: &[u8], row: &KeyRow, value: &[u8]) {
    if row.value != value && import.kept_settings.len() < MAX_REPORTED_SETTINGS {
        import.kept_settings.push(String::from_utf8_lossy(key).into_owned());
    }
}

/// Moves the keys that a live move has collected into the key space, except where this cluster's own value wins.
pub(super) fn adopt(ctx: &mut CommandContext<'_, '_>, import: &mut Import, row: &LiveMove) -> Result<(), ApplyError> {
    let preserved = PreservedKeys::new(import);
    let mut keys = Vec::new();
    for (key, moved) in MOVED_KEYS.page(ctx.txn, &(), None, usize::MAX)? {
        MOVED_KEYS.delete(ctx.txn, &key);
        let is_ahead = |own: &KeyRow| worker::parse_counter(&own.value) >= worker::parse_counter(&moved.value);
        match keyspace::current_row(ctx.txn, &key)? {
            Some(own) if key == preserved.counter && is_ahead(&own) => {}
            Some(own) if preserved.is_setting(&key, &own) => report_kept(import, &key, &own, &moved.value),
            _ => keys.push(moved),
        }
    }
    let events = keyspace::adopt(ctx, row.revision, &row.leases, keys).map_err(to_apply_error)?;
    ctx.events.extend(events.into_iter().filter(is_setting_event));
    Ok(())
}

fn to_apply_error(error: MvccError) -> ApplyError {
    match error {
        MvccError::Rejected(error) => ApplyError::Rejected(Rejection::invalid(error.to_string())),
        MvccError::Storage(error) => ApplyError::Storage(error),
    }
}

pub(super) fn format_key(key: &[u8]) -> String {
    key.get(..MAX_NAME_BYTES).unwrap_or(key).escape_ascii().to_string()
}

/// Puts the keys that have a value and deletes the others. Watchers read these changes from the history.
pub(super) fn write_keys(
    ctx: &mut CommandContext<'_, '_>,
    changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
) -> Result<(), ApplyError> {
    let mut events = Vec::new();
    keyspace::write_all(ctx.txn, &mut events, ctx.now_ms, changes).map_err(to_apply_error)?;
    ctx.events.extend(events.into_iter().filter(is_setting_event));
    Ok(())
}

/// Only setting events are kept, because settings take effect immediately and appear in the operators' journal.
pub(super) fn is_setting_event(event: &Event) -> bool {
    matches!(event, Event::SettingChanged { .. })
}

/// The etcd keys that survive both a migration and its abort.
pub(super) struct PreservedKeys {
    /// The key of the server id counter, which must never decrease.
    pub counter: Vec<u8>,
    sessions: String,
    root: String,
    /// The root path with a trailing slash.
    root_prefix: String,
    revision: i64,
}

impl PreservedKeys {
    pub fn new(import: &Import) -> Self {
        let sessions = worker::session_prefix(&import.root_path);
        let counter = worker::counter_key(&sessions);
        let root_prefix = format!("{}/", import.root_path);
        PreservedKeys { counter, sessions, root: import.root_path.clone(), root_prefix, revision: import.revision }
    }

    /// Whether the key is a setting that an operator created before the migration.
    pub fn is_setting(&self, key: &[u8], row: &KeyRow) -> bool {
        row.create_revision <= self.revision
            && settings::setting_name(&self.root, key).is_some_and(|name| name != WAL_KIND)
    }
}
