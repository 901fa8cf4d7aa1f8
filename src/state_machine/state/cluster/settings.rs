//! Cluster-wide settings, stored as strings. Roost's settings are table rows. Milvus' settings are keys under
//! `<root>/config/` in the etcd key space, where Milvus processes read them too. The proposer validates the values;
//! apply never interprets them.

use std::fmt;
use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::{Read, Space};
use serde::{Deserialize, Serialize};

use super::worker;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_PROPERTY_BYTES, test_scaled};
use crate::state::engine::tables::{SETTINGS, SETTINGS_META};
use crate::state::keyspace::{self, MvccError};
use crate::state::{Event, Reply};

/// The first apply version at which a cluster has settings.
pub const SINCE: u32 = 10;
/// The part of a key between Milvus' root path and the setting name.
const CONFIG_INFIX: &str = "/config/";
/// Maximum number of changes in one command, and of events for one revision of the key space.
pub const MAX_CHANGES: usize = 256;
/// Maximum number of rows, far more than Roost has settings.
const MAX_SETTINGS: u64 = 4096;

/// A name with its new value. `None` removes the value.
pub type SettingUpdate = (String, Option<String>);

/// Atomically changes Roost's settings (`own`) and Milvus' settings (`milvus`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    /// The settings revision that the proposer validated against. The command is rejected if it is stale.
    pub revision: u64,
    /// Milvus' root path.
    pub root: String,
    pub own: Vec<SettingUpdate>,
    pub milvus: Vec<SettingUpdate>,
}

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

impl ChangeSettings {
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        self.check()?;
        let mut meta = SETTINGS_META.get_or_default(ctx.txn, &())?;
        if meta.revision != self.revision {
            return Err(Rejection::invalid("the settings were changed at the same time; try again").into());
        }
        meta.revision = meta.revision.saturating_add(1);
        self.change_keys(ctx)?;
        let key_revision = keyspace::revisions(ctx.txn)?.current;
        for (name, value) in &self.own {
            let existed = SETTINGS.get(ctx.txn, name)?.is_some();
            match value.clone() {
                Some(value) => {
                    SETTINGS.put(ctx.txn, name, &store::Setting { value, revision: meta.revision, key_revision });
                    meta.count = meta.count.saturating_add(u64::from(!existed));
                }
                None if existed => {
                    SETTINGS.delete(ctx.txn, name);
                    meta.count = meta.count.saturating_sub(1);
                }
                None => continue,
            }
            ctx.events.push(Event::SettingChanged { name: name.clone(), is_set: value.is_some() });
        }
        if meta.count > test_scaled(MAX_SETTINGS) {
            return Err(Rejection::invalid(format!("a cluster has at most {MAX_SETTINGS} settings")).into());
        }
        SETTINGS_META.put(ctx.txn, &(), &meta);
        Ok(Reply::SettingsChanged)
    }

    fn changes(&self) -> impl Iterator<Item = &SettingUpdate> {
        self.own.iter().chain(&self.milvus)
    }

    fn check(&self) -> Result<(), Rejection> {
        if self.changes().count() > MAX_CHANGES {
            return Err(Rejection::invalid(format!("at most {MAX_CHANGES} settings can be changed at once")));
        }
        if !is_valid_name(&self.root) || !self.changes().all(|(name, _)| is_valid_name(name)) {
            return Err(Rejection::invalid(format!("a name is one line of 1 to {MAX_NAME_BYTES} bytes")));
        }
        match self.changes().find(|(_, value)| value.as_ref().is_some_and(|text| text.len() > MAX_PROPERTY_BYTES)) {
            Some((name, _)) => Err(Rejection::invalid(format!("{name}: more than {MAX_PROPERTY_BYTES} bytes"))),
            None => Ok(()),
        }
    }

    fn change_keys(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
        let change =
            |(name, value): &SettingUpdate| (setting_key(&self.root, name), value.clone().map(String::into_bytes));
        let changes = self.milvus.iter().map(change).collect();
        keyspace::write_all(ctx.txn, ctx.events, ctx.now_ms, changes).map_err(|error| match error {
            MvccError::Rejected(error) => ApplyError::Rejected(Rejection::invalid(error.to_string())),
            MvccError::Storage(error) => ApplyError::Storage(error),
        })
    }
}

/// Omits the values, because Milvus' settings may contain secrets.
impl fmt::Display for ChangeSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("change settings")?;
        self.changes().try_for_each(|(name, value)| {
            write!(f, " {}={}", if value.is_some() { "set" } else { "unset" }, name.escape_debug())
        })
    }
}
