//! Cluster-wide settings, stored as strings. Roost's settings are table rows. Milvus' settings are keys under
//! `<root>/config/` in the etcd key space, where Milvus processes read them too. The proposer validates the values;
//! apply never interprets them.

mod change;

use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::{Read, Space};

pub use change::{ChangeSettings, SettingUpdate};

use super::worker;
use crate::pb::store;
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::tables::{SETTINGS, SETTINGS_META};
use crate::state::{Event, keyspace};

/// The part of a key between Milvus' root path and the setting name.
const CONFIG_INFIX: &str = "/config/";
/// Maximum number of changes in one command, and of events for one revision of the key space.
pub const MAX_CHANGES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSetting {
    pub name: String,
    pub text: String,
    pub is_milvus: bool,
    /// Orders values by write time: the key space revision, then the settings revision.
    pub revisions: (i64, u64),
}

/// All stored values, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredSettings {
    pub revision: u64,
    pub values: Vec<StoredSetting>,
}

pub fn read(read: &dyn Read, root: &str) -> io::Result<StoredSettings> {
    let mut values = Vec::new();
    SETTINGS.for_each(read, &(), |name, row| {
        values.push(StoredSetting {
            name,
            text: row.value,
            is_milvus: false,
            revisions: (row.key_revision, row.revision),
        });
    })?;
    read.scan_prefix(Space::KEYS, &setting_key(root, ""), &mut |key, row| {
        if let Some(name) = setting_name(root, key) {
            let row = store::KeyRow::decode(row).map_err(io::Error::other)?;
            let text = String::from_utf8_lossy(&row.value).into_owned();
            values.push(StoredSetting {
                name: name.to_owned(),
                text,
                is_milvus: true,
                revisions: (row.mod_revision, 0),
            });
        }
        Ok(ControlFlow::Continue(()))
    })?;
    values.sort_by_key(|value| value.revisions);
    Ok(StoredSettings { revision: SETTINGS_META.get_or_default(read, &())?.revision, values })
}

fn setting_key(root: &str, name: &str) -> Vec<u8> {
    format!("{root}{CONFIG_INFIX}{name}").into_bytes()
}

/// Returns the name of the setting that a key holds.
pub(crate) fn setting_name<'k>(root: &str, key: &'k [u8]) -> Option<&'k str> {
    let name = key.strip_prefix(root.as_bytes())?.strip_prefix(CONFIG_INFIX.as_bytes())?;
    std::str::from_utf8(name).ok().filter(|name| is_valid_name(name))
}

fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
}

/// Whether a key may hold a setting under any root path. Reads no rows, because it runs on every put.
pub(crate) fn may_be_setting(key: &[u8]) -> bool {
    key.windows(CONFIG_INFIX.len()).any(|part| part == CONFIG_INFIX.as_bytes())
}

/// Emits the events for changed keys that hold settings.
pub(crate) fn emit_changes(read: &dyn Read, events: &mut Vec<Event>, keys: &[Vec<u8>]) -> io::Result<()> {
    let Some(root) = worker::root(read)? else { return Ok(()) };
    for name in keys.iter().filter_map(|key| setting_name(&root, key)).take(MAX_CHANGES) {
        let is_set = keyspace::current_row(read, &setting_key(&root, name))?.is_some();
        events.push(Event::SettingChanged { name: name.to_owned(), is_set });
    }
    Ok(())
}
